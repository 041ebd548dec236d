"""Races between the HTTP requests of a web application. See extensions/explorer/README.md.

A *pair* is two HTTP requests, A and B. In a race, one is held at a store request while the other runs. The *outcome* is
their statuses and their *effects* on the data. It must equal that of a *serial order*, which sends them one after the
other.

    stage        modules
    planning     planner
    running      examiner, branching, pair_judge    Start reading at examiner.py.
    judging      verdict, serial, effects, logs
    explaining   explanation, decisions, race, remedies
    reporting    finding, statements

These cases need a whole run for each race and each serial order instead of branches, which is slower:

- The application has state in memory, such as a rate limit, which a checkpoint cannot undo.
- A worker, a background thread or the client of `--serve` uses the stores. Its work would reach into the next race.
- There is a check or an invariant, so the client must continue after the race.
- The experiment has a dependency, `--against` or `--no-preload`, or its data is such that a snapshot refuses it.

Statuses are compared as successes, refusals (4xx) and failures (5xx). A 200 is a refusal if the request alone gets a
302 or 303, since it then shows a form again. Any other refusal with the status of a success is not noticed. After
`resend`, the data must be that of A alone, and a 5xx for the second request is a warning.

The limits are these:

- Each request is overlapped with up to four of the next 50. Under pytest, a test tries at most 24 requests of other
  tests, and the workers of xdist do not share their requests.
- Two users meet only if the test or the client sends the request as each of them.
- Within one test or client, B lacks the cookies and ids that only a later response or a fixture contains.
- A proxy does not know the server's routes, so it takes each segment of a path with a digit for an id.
- A field whose value varies among the serial runs is compared only by its type.
- A statement that sqlglot cannot parse, or that has over 32,768 characters, conflicts with all others. The tables that
  a view, a function or a trigger reads are not known.
- Postgres is asked whether a statement wrote, so a write in a function or a trigger counts. It is missed in a pipeline
  that is sent in parts, or if a SELECT calls the function only through a view. Outside a transaction, it can also be
  missed if the statement takes over a second, or on Postgres 14.
- A server's background work is awaited only if the run without faults has shown such work. What its other threads
  send while it handles a request is attributed to that request.
- Outgoing mails, calls and tasks are counted, but their contents are not compared. A POST that only asks something
  therefore looks like a payment. A handwritten fake, and a thread that the request starts, are not seen.
- Only the first 64 KiB of a response are searched for one-time values.
- Under pytest, two requests that hang on locks in memory keep them, so the route is not judged.
"""
