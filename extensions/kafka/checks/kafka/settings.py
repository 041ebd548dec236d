"""The settings with which confluent-kafka logs in."""

from collections.abc import Mapping

SECURITY_SETTINGS = {
    "KAFKA_SECURITY_PROTOCOL": "security.protocol",
    "KAFKA_SASL_MECHANISM": "sasl.mechanism",
    "KAFKA_SASL_USERNAME": "sasl.username",
    "KAFKA_SASL_PASSWORD": "sasl.password",
    "KAFKA_SSL_CA_LOCATION": "ssl.ca.location",
}
"""The setting of confluent-kafka for each variable of `tenfold env`."""


def security_settings(variables: Mapping[str, str]) -> dict[str, str]:
    return {setting: variables[name] for name, setting in SECURITY_SETTINGS.items() if name in variables}
