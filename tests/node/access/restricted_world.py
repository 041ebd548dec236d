"""A cluster in virtual time whose clients have named credentials."""

from types import SimpleNamespace

from tenfold.client.client import Client
from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import parse_grant
from tenfold.cluster.security.identity import Identity, Kind
from tenfold.node.services.node_service import NodeService
from tests.node.cluster_world import ClusterWorld
from tests.node.engines.two_phase_commit.delivery_world import SHARDS


class RestrictedWorld(ClusterWorld):
    """`grants` has the grants of each credential. The simulated network has no logins, so a call's principal is one."""

    def __init__(self, monkeypatch, **grants):
        super().__init__(nodes=1, shards=SHARDS)
        self.calls = []
        credentials = [Credential(name, "secret", map(parse_grant, grants[name]), name.encode()) for name in grants]
        serve = NodeService.call

        async def call(service, request, context):
            if request.principal in grants:
                self.calls.append(request)
                self.nodes["n1"].access.replace(credentials)
                identity = Identity(Kind.NAMED, request.principal)
                context = SimpleNamespace(identity=identity, origin=None, remaining_s=context.remaining_s)
            return await serve(service, request, context)

        monkeypatch.setattr(NodeService, "call", call)

    def client_of(self, name):
        return Client(list(self.addresses.values()), dial=self.dial(self.process(name)), principal=name)
