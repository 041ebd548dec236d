"""Builds a credential from the texts of its grants."""

from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import parse_grant


def credential(*grants):
    return Credential("app", "secret", map(parse_grant, grants))
