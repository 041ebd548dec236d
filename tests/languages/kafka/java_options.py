"""Options for the JVMs of Kafka's clients."""

WARNINGS_ONLY = ["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
