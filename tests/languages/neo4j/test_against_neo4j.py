"""Tenfold and a real Neo4j get the same Cypher through the same driver, and must answer alike.

Tenfold may refuse a statement by name. Every other difference must be listed in known_differences.py.
"""

import logging
import re

import pytest

from tests.extensions.graph.engine.cypher_cases import ANSWERS, CHAIN, ERRORS, PARAMETERS
from tests.extensions.graph.protocols.bolt_world import BoltWorld
from tests.languages.neo4j import generated, known_differences, written
from tests.languages.neo4j.neo4j_server import running_neo4j
from tests.languages.neo4j.outcomes import REFUSALS, describe, run, run_script

pytestmark = pytest.mark.real_server

UNDETERMINED = ("rand", "id(b) - id(a)", "MATCH (a:P) WITH a LIMIT 1")
"""A query with one of these depends on chance, on ids or on the order of a scan."""
QUERIES = (*ANSWERS, *ERRORS)
SCRIPTS = [*written.SCRIPTS, *(query for query in QUERIES if not any(part in query for part in UNDETERMINED))]


@pytest.fixture(scope="module")
def sessions(tmp_path_factory):
    """Yield a session of Tenfold and one of Neo4j."""
    logging.getLogger("neo4j.notifications").setLevel(logging.ERROR)
    with (
        running_neo4j(tmp_path_factory.mktemp("neo4j")) as driver,
        driver.session() as real,
        BoltWorld() as world,
        world.drivers[0].session() as ours,
    ):
        yield ours, real


def kind_of_difference(ours, real):
    if ours == real or ours.error in REFUSALS:
        return None
    if ours.error:
        return "other code" if real.error else "fails only here"
    return "accepted only here" if real.error else "other result"


def compare_script(sessions, setup, statements, parameters):
    """Compare each statement's outcome and then the graphs, unless a statement has had different effects."""
    ours, real = (run_script(session, setup, statements, parameters) for session in sessions)
    for statement, our_outcome, real_outcome in zip(statements, ours, real, strict=False):
        expected = known_differences.STATEMENTS.get(statement)
        assert kind_of_difference(our_outcome, real_outcome) == expected, (statement, our_outcome, real_outcome)
    if [outcome.counters for outcome in ours] == [outcome.counters for outcome in real]:
        assert ours[-1] == real[-1]
    return real


@pytest.mark.parametrize("script", SCRIPTS)
def test_written_statements(sessions, script):
    compare_script(sessions, CHAIN, script.split(" ;; "), PARAMETERS)


def test_generated_reads(sessions):
    generate = generated.QueryGenerator(0)
    outcomes = compare_script(sessions, generate.graph(), [generate.read() for _ in range(120)], {})
    assert sum(bool(outcome.rows) for outcome in outcomes) > 60


@pytest.mark.parametrize("seed", range(40))
def test_generated_writes(sessions, seed):
    generate = generated.QueryGenerator(seed)
    compare_script(sessions, generate.graph(), [generate.write()], {})


def match_texts(session, pattern):
    parameters = {"texts": generated.REGEX_TEXTS, "pattern": pattern}
    return run(session, "RETURN [t IN $texts WHERE t =~ $pattern] AS r", parameters)


def with_boundaries_of_java_17(pattern):
    """Ask for the word boundaries that Tenfold has. From Java 19 on, they cover only ASCII without the flag `U`."""
    return re.sub(r"\\[bB]", r"(?U:\g<0>)", pattern)


@pytest.mark.filterwarnings("ignore:Possible set intersection")
def test_regular_expressions(sessions):
    our_session, real_session = sessions
    for pattern in generated.regular_expressions():
        ours = match_texts(our_session, pattern)
        real = match_texts(real_session, with_boundaries_of_java_17(pattern))
        if real.error and not ours.error:  # A pattern that Java rejects is read as Python's.
            assert ours.rows == (describe([[text for text in generated.REGEX_TEXTS if re.fullmatch(pattern, text)]]),)
        else:
            assert ours == real or "(?U)" in pattern, pattern


def test_operators_and_functions_on_all_types(sessions):
    """The operands are in a map, so their types are known only at run time. The codes of errors are not compared."""
    unexpected = []
    for expression, operands in generated.applications():
        query = f"WITH $v.a AS a, $v.b AS b RETURN {expression} AS r"
        ours, real = (run(session, query, {"v": operands}) for session in sessions)
        match kind_of_difference(ours, real):
            case "accepted only here":
                is_known = expression in known_differences.OPERANDS_ACCEPTED_ONLY_HERE
            case "fails only here":
                is_known = ours.error == "TypeError" or expression in known_differences.OPERANDS_THAT_FAIL_ONLY_HERE
            case "other result":
                is_known = (expression, describe(operands)) in known_differences.OPERANDS_WITH_OTHER_RESULTS
            case _:
                is_known = True
        if not is_known:
            unexpected.append(
                f"{expression} of {describe(operands)}: {ours.error or ours.rows}, {real.error or real.rows}"
            )
    assert not unexpected, "\n".join(unexpected)
