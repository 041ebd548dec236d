"""Write the trace of a run as text, one event in a line, and get the finding for it.

web     T INSERT INTO orders VALUES (1) -> INSERT 0 1      T marks a statement in a transaction
web@2     GET stock -> nothing                             @2 is a second connection, and `nothing` a miss
web       SET lock a NX EX 5 -> OK holding the lease lock
web       UPDATE orders SET n = 1 -> error 40P01 deadlock detected
web       delayed                                          the start of the hold of a later request
web       COMMIT ! race                                    the fault that hits it
web       COMMIT ! retry                                   another attempt of the hit call
web       killed
"""

import re

from tenfold.client.dump import Contract, Record
from tenfold.cluster.faults.rule import Rule
from tenfold.extensions.explorer.explore.comparison import Baseline
from tenfold.extensions.explorer.explore.evidence import CleanTraces
from tenfold.extensions.explorer.explore.explaining.findings import Finding
from tenfold.extensions.explorer.explore.judging.judge import Criteria, Knowledge, assess
from tenfold.extensions.explorer.explore.runs import Run
from tenfold.extensions.explorer.gating.job_queues.in_use import JobQueues
from tenfold.extensions.explorer.gating.plan import Action, PlannedFault
from tenfold.extensions.explorer.gating.trace import Incident, IncidentKind, Request, Trace
from tenfold.node.faults.details import without_literals
from tenfold.proto.gen.trace_pb2 import TracedReply, TracedRequest
from tests.extensions.explorer.explore.world import failure

LINE = re.compile(
    r"(?P<actor>[\w.]+)(?:@(?P<connection>\d))? +(?P<transaction>T )?(?P<summary>.+?)"
    r"(?: -> (?P<result>.+?))?(?: holding (?P<holding>.+?))?(?: ! (?P<fault>[\w-]+))?"
)
TABLE = re.compile(r"(?:FROM|INTO|UPDATE) (\w+)")
PROTOCOLS = {
    "postgres": ("SELECT", "INSERT", "UPDATE", "DELETE", "COMMIT"),
    "sqs": ("SendMessage", "ReceiveMessage", "DeleteMessage"),
    "elasticsearch": ("index",),
    "mail": ("POST",),
}
READS = ("SELECT", "GET", "LRANGE")
INCIDENTS = {"killed": IncidentKind.DEATH, "loses": IncidentKind.EXPIRY}
OFFERED = [Rule(kind, protocol="redis").to_message() for kind in ("error", "lose-reply")]


def message_of(line):
    summary = line["summary"]
    operation, *arguments = summary.split()
    protocol = next((name for name, operations in PROTOCOLS.items() if operation in operations), "redis")
    is_sql = protocol == "postgres"
    resources = TABLE.findall(summary)[:1] if is_sql else arguments[:1]
    if operation == "EVALSHA":
        resources = arguments
    options = [word for word in arguments if word in ("NX", "EX")]
    return TracedRequest(
        client=line["connection"] or "1",
        protocol=protocol,
        operation=operation,
        resources=resources,
        keys=resources if protocol in ("redis", "elasticsearch") else [],
        shape=without_literals(summary) if is_sql else " ".join([operation, *options]),
        summary=summary,
        digest=summary.encode(),
        is_write=operation not in READS,
        in_transaction=bool(line["transaction"]),
        faults=OFFERED,
    )


def reply_of(line):
    result = line["result"] or ""
    if line["fault"] in ("error", "crash-before"):
        return TracedReply(outcome="error" if line["fault"] == "error" else "dropped")
    if result.startswith("error "):
        _, code, text = result.split(" ", 2)
        return TracedReply(outcome=code, summary=text)
    holdings = [line["holding"]] if line["holding"] else []
    return TracedReply(outcome="ok", summary=result, is_miss=result == "nothing", holdings=holdings)


def trace_of(script):
    trace = Trace()
    hold_position = None
    for line in (LINE.fullmatch(text.strip()) for text in script.strip().splitlines()):
        actor, word = line["actor"], line["summary"].split()[0]
        if word == "delayed":
            hold_position = len(trace.events)
            continue
        if word in INCIDENTS:
            trace.add_event(Incident(actor, INCIDENTS[word], line["summary"]))
            continue
        message, process = message_of(line), actor.partition(".")[0]
        trace.actors[actor] = process
        point = trace.next_point(trace.shape_of(process, message))
        request = Request(actor, message, point, offered=tuple(map(Action.of, OFFERED)))
        request.record_reply(reply_of(line))
        if line["fault"] == "retry":
            fault, hit = list(trace.hits.items())[-1]
            request.point, request.attempt = hit.point, 2
            trace.retries[fault] = [request]
        else:
            trace.add_call(request)
        if line["fault"] not in (None, "retry"):
            request.fault = PlannedFault(request.point, Action(line["fault"]))
            trace.hits[request.fault] = request
        if line["fault"] in ("race", "stall"):
            trace.events.insert(hold_position, Incident(actor, IncidentKind.HOLD, "is delayed", request))
        trace.add_event(request)
    return trace


def key(name, value, *, expires=False):
    return Record("redis", "db0", name, value, Contract.EPHEMERAL if expires else Contract.EXACT)


def row(table, name, /, **columns):
    return Record("postgres", table, name, {"id": name, **columns})


def mail(recipient):
    return Record("mail", "POST /send", "", recipient)


def finding_of(clean, failed, expected=(), actual=None, job_queues=()):
    """Return the finding for a run whose check has failed. Without `actual` data, it stopped before its end."""
    knowledge = Knowledge(CleanTraces([trace_of(clean)]), Baseline([expected, expected], now_s=0))
    trace = trace_of(failed)
    trace.job_queues = JobQueues(job_queues)
    run = Run(tuple(trace.hits), trace, violation=failure("check"), data=actual)
    return Finding(assess(run, knowledge, Criteria(has_check=True)), knowledge.clean)
