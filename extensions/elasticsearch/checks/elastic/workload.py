"""The register workload through elasticsearch-py, which writes and reads documents by ID and never retries.

A register is one document, which clients put, get and compare-and-set. The checker verifies that these operations are
linearizable. The register's key is both the document's ID and its field `name`.

Some puts also write a draft, a second document with the same `name`, and delete it again. The final reads search for
each name. They must find the register's document and no draft.

The index gets its mapping from a template, and a document has its value a second time in a nested object, under a
custom analyzer. A final read also checks that only the object of the latest write is left in the index.
"""

from collections.abc import Awaitable
from contextlib import suppress
from random import Random
from urllib.parse import quote

from tenfold.chaos.selftest.checkers.register import REGISTER_GUARANTEES, check_registers
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadContext, WorkloadSpec
from tenfold.chaos.selftest.workloads.generic.register import FINAL_ATTEMPTS, RegisterOptions, RegisterWorkload
from tenfold.client.kv.results import KvValue
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.extensions.search.checks.search.workload import value_of_hits
from tenfold.extensions.search.engine.messages import Json

INDEX = "chaos-elastic"
CREATE_TIMEOUT_S = 60
REQUEST_TIMEOUT_S = 8
ERROR_CODES = {404: Code.INVALID_ARGUMENT, 409: Code.CONDITION_FAILED}
"""The definite error for each HTTP status. Any other status leaves the outcome unknown."""
JSON_HEADERS = {"content-type": "application/json", "accept": "application/json"}
DRAFT_FRACTION = 0.3
"""The fraction of puts that also write a draft."""


class ElasticsearchWorkload(RegisterWorkload):
    """The register workload, run against the Elasticsearch endpoint.

    The base class calls `put`, `get` and `compare_and_set` on a `Store`, and this class passes itself as that store.
    A register's version is its document's `_seq_no`. `deadline_s` is ignored, and REQUEST_TIMEOUT_S applies instead.
    """

    reads_back_unhealed = False  # A draft that could not be deleted would look like a duplicate.

    def __init__(self, context: WorkloadContext) -> None:
        assert context.processes is not None
        # elasticsearch is optional, so it is imported only when this workload runs.
        import elasticsearch

        self._library = elasticsearch
        self._drafts: set[str] = set()  # the IDs of drafts that may still exist
        self._primary_term = 1  # That of the last response. Only a restore changes it.
        self._reading_back = False
        tls: dict[str, Json] = {"ca_certs": context.processes.ca_file} if context.processes.ca_file else {}
        client = elasticsearch.AsyncElasticsearch(context.processes.variables["ELASTICSEARCH_URL"], **tls)
        self._elastic = client.options(max_retries=0, request_timeout=REQUEST_TIMEOUT_S)
        self._base_client = client  # It owns the connections, which `_elastic` shares.
        super().__init__(
            context.recorder, [self], context.shards, context.seed, RegisterOptions(rate_per_s=context.rate_per_s)
        )

    async def close(self) -> None:
        await self._base_client.close()

    async def open(self) -> None:
        """Create the index template and the index, which is spread over all shards."""
        keyword = {"type": "keyword"}
        # The analyzer `whole` keeps the whole text as one token.
        nested = {"type": "nested", "properties": {"name": {"type": "text", "analyzer": "whole"}, "value": keyword}}
        mappings = {"properties": {"name": keyword, "value": keyword, "copy": nested}}
        # The base class has one lane, a sequence of registers, for each shard of the cluster.
        settings = {"number_of_shards": len(self.lanes), "analysis": {"analyzer": {"whole": {"tokenizer": "keyword"}}}}
        client = self._elastic.options(request_timeout=CREATE_TIMEOUT_S)
        template = {"settings": settings, "mappings": mappings}
        await client.indices.put_index_template(name=INDEX, index_patterns=[INDEX], template=template)
        await client.indices.create(index=INDEX)

    async def _translate_errors(self, call: Awaitable[Json]) -> Json:
        """Await a request, and raise its failure as the TenfoldError that the history records."""
        try:
            return await call
        except self._library.ApiError as error:
            code = ERROR_CODES.get(error.status_code, Code.UNAVAILABLE)
            raise TenfoldError(code, str(error)) from None
        except self._library.TransportError as error:
            raise TenfoldError(Code.UNAVAILABLE, str(error)) from None

    async def read_back(self) -> None:
        """Delete the remaining drafts, refresh, and read every register by a search."""
        for draft in sorted(self._drafts):
            await self._delete_draft_with_retries(draft)
        await self._translate_errors(self._elastic.indices.refresh(index=INDEX))
        self._reading_back = True
        await super().read_back()

    async def _delete_draft_with_retries(self, draft: str) -> None:
        """Try up to `FINAL_ATTEMPTS` times to delete a draft. If it remains, the final read shows it as a duplicate."""
        for _ in range(FINAL_ATTEMPTS):
            try:
                await self._delete_draft(draft)
            except TenfoldError:
                continue
            return

    async def _delete_draft(self, draft: str) -> None:
        """Delete a draft if it exists, and stop tracking it. Raises TenfoldError."""
        await self._translate_errors(self._elastic.options(ignore_status=404).delete(index=INDEX, id=draft))
        self._drafts.remove(draft)

    async def put(self, key: str, value: str, *, deadline_s: float) -> int:
        """Write a register and return its new version. Sometimes write and delete a draft first.

        Values are unique, so the value serves as the draft's ID and as the seed of that choice.
        """
        if Random(value).random() < DRAFT_FRACTION:
            self._drafts.add(value)
            with suppress(TenfoldError):  # `read_back` deletes a draft that is left.
                await self._write(key, value, document_id=value)
                await self._delete_draft(value)
        return await self._write(key, value)

    async def compare_and_set(self, key: str, value: str, *, version: int, deadline_s: float) -> int:
        """Write if the document has `version`, where 0 means absent. A conflict does not report the current version."""
        if not version:
            return await self._write(key, value, op_type="create")
        return await self._write(key, value, if_seq_no=version, if_primary_term=self._primary_term)

    async def _write(self, key: str, value: str, document_id: str = "", **params: Json) -> int:
        """Write a document and return its sequence number. Its ID is `key`, unless `document_id` is given.

        `params` are the query parameters of the request, such as the conditions of a compare-and-set.

        This uses POST because aiohttp resends a PUT when its connection breaks, whatever `max_retries` says.
        """
        path = f"/{INDEX}/_doc/{quote(document_id or key, safe='')}"
        body = {"name": key, "value": value, "copy": {"name": key, "value": value}}
        call = self._elastic.perform_request("POST", path, params=params, headers=JSON_HEADERS, body=body)
        response = await self._translate_errors(call)
        self._primary_term = response["_primary_term"]
        return int(response["_seq_no"])

    async def get(self, key: str, *, deadline_s: float) -> KvValue | None:
        """Read a register by ID during the run, and by a search for its name at the end."""
        hits = await (self._search_by_name(key) if self._reading_back else self._get_by_id(key))
        if hits:
            self._primary_term = hits[0]["_primary_term"]
        return value_of_hits(hits)

    async def _get_by_id(self, key: str) -> list[Json]:
        """Return the register's document as the only hit, or no hit. Raises TenfoldError."""
        response = await self._translate_errors(self._elastic.mget(index=INDEX, ids=[key]))
        return [document for document in response["docs"] if document["found"]]

    async def _search_by_name(self, key: str) -> list[Json]:
        """Return one hit for each nested object with the register's name. Raises TenfoldError.

        A draft or an outdated object that is still in the index therefore shows as a second document of the register.
        """
        query = {"nested": {"path": "copy", "query": {"match": {"copy.name": key}}, "inner_hits": {}}}
        search = self._elastic.search(index=INDEX, query=query, seq_no_primary_term=True)
        response = await self._translate_errors(search)
        if response["_shards"]["failed"]:
            raise TenfoldError(Code.UNAVAILABLE, str(response["_shards"]))
        return [
            hit | {"_source": copy["_source"]}
            for hit in response["hits"]["hits"]
            for copy in hit["inner_hits"]["copy"]["hits"]["hits"]
        ]


WORKLOAD = WorkloadSpec(
    ElasticsearchWorkload,
    check_registers,
    simulated=False,
    libraries=["elasticsearch"],
    guarantees=REGISTER_GUARANTEES,
    is_heavy=True,
)
