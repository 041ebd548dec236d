"""The Produce API. Batches are stored as the producer encoded them, except for the timestamp of LogAppendTime.

Only a partition's leader accepts batches. It responds once a majority of the replicas has them on disk.

A partition is stored in a shard, which is a Raft group, and a `Replica` is this node's member of that group. All
batches of a request that belong to the same shard are proposed to Raft as one command.
"""

from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import NamedTuple, cast

from kio.schema.errors import ErrorCode
from kio.schema.produce.v8.request import PartitionProduceData, ProduceRequest
from kio.schema.produce.v8.response import PartitionProduceResponse, ProduceResponse, TopicProduceResponse
from kio.static.primitive import TZAware, i64

from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.formats.record_batches import (
    LENGTH_END,
    LOG_APPEND_TIME,
    TRANSACTIONAL,
    BatchHeader,
    partition_name,
    read_header,
)
from tenfold.cluster.pieces import Pieces
from tenfold.extensions.kafka.protocols.kafka.api import Caller
from tenfold.extensions.kafka.protocols.kafka.batches import check_batch
from tenfold.extensions.kafka.protocols.kafka.broker import Broker, TopicPartition
from tenfold.extensions.kafka.protocols.kafka.errors import Disconnect, KafkaError
from tenfold.extensions.kafka.protocols.kafka.messages import NO_THROTTLE
from tenfold.extensions.kafka.protocols.kafka.missing_batches import MissingBatches
from tenfold.extensions.kafka.protocols.kafka.transactions import (
    Producer,
    check_participant,
    participants_of,
    read_transaction,
)
from tenfold.node.engines.stream.error_codes import (
    CONCURRENT_TRANSACTIONS,
    NOT_LEADER_OR_FOLLOWER,
    SEQUENCE_GAP,
    UNKNOWN_SEQUENCE,
)
from tenfold.node.engines.stream.proposals import propose_locally
from tenfold.node.faults.ticket import choose_fault, current_ticket
from tenfold.node.replication.replica import Replica
from tenfold.node.services.stream import stream_machine_of
from tenfold.proto.gen.stream_pb2 import StreamCommand, StreamOp, StreamOpResult, StreamQuery

CLIENT_REQUEST_TIMEOUT_MS = 90_000
"""Every client has given up on a request after this long."""
PROPOSAL_BYTES_MAX = 4 * 1024 * 1024
"""A larger request is stored in parts, one after the other. As a whole, it would exceed the size of a log entry."""


class Append(NamedTuple):
    """An accepted batch. `unverified` is its producer, if it is the first batch of a transaction in its partition."""

    replica: Replica
    op: StreamOp
    header: BatchHeader
    """It is kept, because every access to `op.data` copies the whole batch."""
    log_start_offset: int
    log_end_offset: int
    term: int
    is_gap_final: bool
    uses_append_time: bool
    unverified: Producer | None = None


class Appended(NamedTuple):
    """Where a batch was stored, and its timestamp if the broker has set that."""

    base_offset: int
    append_time: datetime | None
    log_start_offset: int


class ProduceHandler:
    """Appends batches to the partitions that this node leads."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._missing_batches = MissingBatches()

    async def produce(self, request: ProduceRequest, caller: Caller) -> ProduceResponse | None:
        """Append batches. Those of one connection are proposed in the order of their arrival.

        Returns None with `acks=0`. An error then closes the connection, since no response can report it.
        """
        batches = [(topic.name, data) for topic in request.topic_data for data in topic.partition_data]
        results: dict[int, Appended | KafkaError] = {}  # by position in `batches`
        accepted: dict[int, Append] = {}
        timeout_s = request.timeout.total_seconds()
        async with caller.lookup_lock:  # The connection's later batches must not overtake these meanwhile.
            for position, (topic, data) in enumerate(batches):
                try:
                    accepted[position] = await self._broker.node.ports.slices.run(self._accept(topic, data, request))
                except KafkaError as error:
                    results[position] = error
            if request.transactional_id:
                results |= await self._verify_transaction(request, accepted, caller)
            accepted = {position: append for position, append in accepted.items() if position not in results}
            may_lose = accepted and current_ticket() is not None and not request.transactional_id
            if may_lose and await choose_fault(Kind.LOSE_WRITE):
                results |= self._outcomes(accepted, await _pretend_to_propose(_commands_of(accepted), timeout_s))
                accepted = {}
            *earlier_parts, last_part = _split_into_parts(accepted)
            for part in earlier_parts:
                results |= self._outcomes(part, await propose_locally(_commands_of(part), timeout_s))
        results |= self._outcomes(last_part, await propose_locally(_commands_of(last_part), timeout_s))
        expects_response = request.acks != 0
        if expects_response:
            return build_produce_response(request, (results[position] for position in range(len(batches))))
        if any(isinstance(result, KafkaError) for result in results.values()):
            raise Disconnect  # The client then refreshes its metadata, instead of losing every further batch.
        return None

    def _outcomes(
        self, appends: Mapping[int, Append], results: Mapping[Replica, Sequence[StreamOpResult]]
    ) -> dict[int, Appended | KafkaError]:
        """Match the results of `_commands_of` with their batches, and note those that were stored."""
        unmatched = {replica: iter(op_results) for replica, op_results in results.items()}
        outcomes = {}
        for position, append in appends.items():
            op_result = next(unmatched[append.replica])
            outcomes[position] = _outcome(append, op_result)
            if not op_result.error:
                is_duplicate = op_result.offset < append.log_end_offset
                self._missing_batches.note_stored(append.op, append.header, append.term, is_duplicate=is_duplicate)
        return outcomes

    def _accept(self, topic: str, data: PartitionProduceData, request: ProduceRequest) -> Pieces[Append]:
        """Return how to store a partition's batch, or raise KafkaError if it is refused here."""
        name = partition_name(topic, data.index)
        replica = self._broker.local_leader(name)
        if replica is None:
            raise KafkaError(ErrorCode.not_leader_or_follower)
        view = replica.state.view("stream")
        partition = stream_machine_of(replica).partition(name, view)
        # A negative index could name another topic's partition: "a" with -1 and "a-" with 1 are both "a--1".
        if partition is None or data.index < 0:
            raise KafkaError(ErrorCode.unknown_topic_or_partition)
        if self._broker.node.ready_loop.disk_full:
            raise KafkaError(ErrorCode.kafka_storage_error, "the disk is full")
        op = yield from check_batch(data.records or b"", request, partition.rules)
        if self._broker.local_leader(name) is not replica:  # The check of a large batch takes breaks.
            raise KafkaError(ErrorCode.not_leader_or_follower)
        op.topic, op.partition = topic, data.index
        term = replica.core.term
        header = read_header(op.data)
        arrival = self._missing_batches.note_arrival(op, header, term, replica.clock.time_ms)
        op.starts_at_zero = arrival.must_start_at_zero
        uses_append_time = partition.rules.uses_append_time
        append = Append(
            replica, op, header, partition.row.start, partition.end, term, arrival.is_gap_final, uses_append_time
        )
        is_in_transaction = header.producer_id in partition.open_transactions
        if not request.transactional_id or not header.attributes & TRANSACTIONAL:
            if is_in_transaction:
                raise KafkaError(ErrorCode.invalid_txn_state, "the producer's batches must be part of its transaction")
            return append
        # The transaction may end between its verification and the append, which must then fail.
        op.number = partition.last_decision_number(header.producer_id, view) + 1
        if is_in_transaction:
            return append
        return append._replace(unverified=Producer(request.transactional_id, header.producer_id, header.producer_epoch))

    async def _verify_transaction(
        self, request: ProduceRequest, appends: Mapping[int, Append], caller: Caller
    ) -> dict[int, KafkaError]:
        """Ask the coordinator about the batches that open a transaction in their partition, and return their errors.

        Raises Disconnect if it does not answer, and also for the requests behind this one. A partition may accept
        any sequence number from a producer, so their batches could otherwise be stored before the retry of these.
        """
        if caller.has_unverified_batch:
            raise Disconnect
        unverified = {position: (row.op, row.unverified) for position, row in appends.items() if row.unverified}
        if not unverified:
            return {}
        try:
            transaction = await read_transaction(self._broker, request.transactional_id or "")
        except TenfoldError:
            caller.has_unverified_batch = True
            raise Disconnect from None
        errors = {}
        added = participants_of(transaction)
        for position, (op, producer) in unverified.items():
            try:
                check_participant(
                    transaction, producer, request, is_added=TopicPartition(op.topic, op.partition) in added
                )
            except KafkaError as error:
                errors[position] = error
        return errors


def _split_into_parts(appends: Mapping[int, Append]) -> list[dict[int, Append]]:
    """Split batches into one or more parts of at most `PROPOSAL_BYTES_MAX`, keeping their order."""
    parts: list[dict[int, Append]] = [{}]
    part_bytes = 0
    for position, append in appends.items():
        size = LENGTH_END + append.header.length
        if part_bytes + size > PROPOSAL_BYTES_MAX:
            parts.append({})
            part_bytes = 0
        parts[-1][position] = append
        part_bytes += size
    return parts


def _commands_of(appends: Mapping[int, Append]) -> dict[Replica, StreamCommand]:
    commands: dict[Replica, StreamCommand] = {}
    for append in appends.values():
        commands.setdefault(append.replica, StreamCommand()).ops.append(append.op)
    return commands


async def _pretend_to_propose(
    commands: Mapping[Replica, StreamCommand], timeout_s: float
) -> dict[Replica, Sequence[StreamOpResult]]:
    """Return the offsets that batches would get, and store nothing. This is the fault `lose-write`."""
    # An empty command waits for the batches that were proposed before, whose offsets come first.
    await propose_locally({replica: StreamCommand() for replica in commands}, timeout_s)
    return {replica: [_end_of(op, replica) for op in command.ops] for replica, command in commands.items()}


def _end_of(op: StreamOp, replica: Replica) -> StreamOpResult:
    """Return the result of an append at the current end of the operation's partition."""
    name = partition_name(op.topic, op.partition)
    partition = stream_machine_of(replica).partition(name, replica.state.view("stream")) if replica.leading else None
    return StreamOpResult(error=NOT_LEADER_OR_FOLLOWER) if partition is None else StreamOpResult(offset=partition.end)


def _append_time(append: Append, offset: int) -> datetime | None:
    """Return the broker's timestamp of an appended batch, if it has one. A duplicate has that of its original."""
    if not append.uses_append_time:
        return None
    op, replica = append.op, append.replica
    query = StreamQuery(topic=op.topic, partition=op.partition, offset=offset, bytes_max=1)
    stored = stream_machine_of(replica).query(query, replica.state.view("stream"), replica.clock.time_ms).data
    is_stamped = stored and read_header(stored).attributes & LOG_APPEND_TIME
    return datetime.fromtimestamp(read_header(stored).max_time_ms / 1000, UTC) if is_stamped else None


def _outcome(append: Append, result: StreamOpResult) -> Appended | KafkaError:
    """Return the base offset of a batch that was proposed, or the error to report.

    Shortly after a leader change, a gap in the sequence numbers may be a batch that is still on its way from the old
    leader, so the client must retry both. OUT_OF_ORDER_SEQUENCE_NUMBER would make some clients resend all their
    unacknowledged batches as new ones, which duplicates those that were already stored.
    """
    replica = append.replica
    if not result.error:
        return Appended(result.offset, _append_time(append, result.offset), append.log_start_offset)
    if result.error == CONCURRENT_TRANSACTIONS:  # Kafka reports it like this too, because every producer retries that.
        return KafkaError(ErrorCode.not_enough_replicas, "the transaction has ended meanwhile")
    if result.error == UNKNOWN_SEQUENCE:
        return KafkaError(ErrorCode.not_enough_replicas, "the producer's first batch has not arrived")
    if result.error != SEQUENCE_GAP:
        return KafkaError(result.error, result.refusal.message or None)
    # The shard's clock records in `since_ms` when this replica began to lead.
    leader_for_ms = replica.clock.time_ms - replica.clock.since_ms
    may_be_filled = leader_for_ms < CLIENT_REQUEST_TIMEOUT_MS and not append.is_gap_final
    return KafkaError(ErrorCode.not_leader_or_follower if may_be_filled else ErrorCode.out_of_order_sequence_number)


def build_produce_response(request: ProduceRequest, results: Iterator[Appended | KafkaError]) -> ProduceResponse:
    """Build the response from the base offset or the error of each partition, in the order of the request."""
    topics = []
    for topic in request.topic_data:
        partitions = [_build_partition_response(data, next(results)) for data in topic.partition_data]
        topics.append(TopicProduceResponse(name=topic.name, partition_responses=tuple(partitions)))
    return ProduceResponse(responses=tuple(topics), throttle_time=NO_THROTTLE)


def _build_partition_response(data: PartitionProduceData, result: Appended | KafkaError) -> PartitionProduceResponse:
    """Report the base offset of one partition's batch, or its error."""
    if isinstance(result, KafkaError):
        return PartitionProduceResponse(
            index=data.index,
            error_code=result.code,
            base_offset=i64(-1),
            record_errors=(),
            error_message=result.message,
        )
    return PartitionProduceResponse(
        index=data.index,
        error_code=ErrorCode.none,
        base_offset=i64(result.base_offset),
        log_append_time=cast(TZAware | None, result.append_time),
        log_start_offset=i64(result.log_start_offset),
        record_errors=(),
    )
