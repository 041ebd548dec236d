"""The dashboard in headless Chromium, beside a real cluster. Each test leaves the cluster healthy."""

import re
from contextlib import closing

import psycopg
import pytest
from playwright.sync_api import expect

from tenfold import LocalCluster, SyncClient
from tests.browser import browser, page  # noqa: F401  # They are fixtures.
from tests.client.ui.dashboard_world import MARKUP, make_dead_letter, parse_command, running_dashboard
from tests.process.command import LIMIT_S, read_line, run_json, start_command, wait_until

pytestmark = pytest.mark.long

SHARDS = 3
OPTIONS = ("--zones", "a,b,c")


@pytest.fixture(scope="module")
def dashboard(browser, tmp_path_factory):  # noqa: F811  # Without a browser, no cluster is started.
    with running_dashboard(tmp_path_factory.mktemp("page") / "cluster", 3, SHARDS, *OPTIONS) as running:
        yield running


@pytest.fixture
def ui(page, dashboard):  # noqa: F811  # The name of the fixture.
    """The page of a healthy cluster."""
    page.goto(dashboard.url)
    expect_health(page, "healthy")
    yield page
    dashboard.call("actions", {"action": "heal"})


@pytest.fixture
def client(dashboard):
    with SyncClient.from_directory(dashboard.directory, deadline_s=LIMIT_S) as connected:
        yield connected


def expect_health(ui, text):
    expect(ui.locator(".health")).to_contain_text(re.compile(rf"\b{text}"))


def press(ui, name):
    ui.get_by_role("button", name=name, exact=True).click()


def open_view(ui, *links):
    for name in links:
        ui.get_by_role("link", name=name, exact=True).click()


def test_the_traffic_view_lists_requests_as_text(ui, client):
    open_view(ui, "Traffic")
    requests = ui.get_by_role("region", name="Latest requests")
    wait_until(
        lambda: client.kv.put("traced", "<b>bold</b>") and "value=<b>bold</b>" in requests.inner_text(),
        "no request is listed",
    )
    expect(requests.locator("b")).to_have_count(0)


def test_every_view_fits_a_phone(ui):
    ui.set_viewport_size({"width": 390, "height": 1500})
    views = ui.locator(".top nav a").all_inner_texts()
    assert "Faults" in views
    for view in views:
        open_view(ui, view)
        expect(ui.locator(".top nav a[aria-current]")).to_have_text(view)
        expect(ui.locator("main .card").first).to_be_visible()
        assert ui.evaluate("document.documentElement.scrollWidth") <= 390, view


def test_killing_a_node_shows_new_leaders(ui, dashboard):
    victim = ui.locator("td:has(.chip.leader)").first.get_attribute("data-node")
    press(ui, f"Kill {victim}")
    expect(ui.get_by_label("Latest action")).to_contain_text(f"tenfold kill {victim}")
    expect(ui.get_by_label(f"Node {victim}")).to_contain_text("down")
    expect(ui.locator(f"td:not([data-node={victim}]) .chip.leader")).to_have_count(SHARDS + 1)
    expect(ui.locator(".ring-leader").filter(has_text=re.compile(f"{victim}|×"))).to_have_count(0)
    states = {node["node"]: node["state"] for node in run_json(dashboard.directory, "status")["nodes"]}
    assert states[victim] == "down"

    open_view(ui, "Traffic")
    press(ui, "15 min")
    expect(ui.get_by_role("region", name="Events")).to_contain_text(f"{victim} is down")
    chart = ui.get_by_role("region", name="Requests per second")
    expect(chart.locator(".chart-plot .chart-mark")).not_to_have_count(0)
    expect(chart.locator(".chart-plot .chart-band")).not_to_have_count(0)
    chart.get_by_role("img").focus()
    expect(chart.locator(".chart-readout")).to_contain_text(f"{victim} down")

    open_view(ui, "Cluster")
    press(ui, f"Start {victim}")
    expect_health(ui, "healthy")


def test_a_node_that_is_cut_off_looks_cut_off_until_it_is_reconnected_or_healed(ui):
    node = ui.get_by_label("Node n2", exact=True)
    for undo in ("Reconnect n2", "Heal everything"):
        press(ui, "Partition n2")
        expect(ui.get_by_label("Latest action")).to_contain_text("tenfold fault partition n2")
        expect(node.locator(".badge")).to_have_text("cut off")
        expect_health(ui, "degraded n2 is cut off; 1 fault is injected; every shard has a leader")
        press(ui, undo)
        expect_health(ui, "healthy")
        expect(node.locator(".badge")).to_have_text("up")


def expect_no_clipping(ui):
    clipped = "boxes => boxes.filter(box => box.scrollWidth > box.clientWidth).map(box => box.outerHTML.slice(0, 80))"
    boxes = "html, .clients, .client-figures > div, .clients td, .placement .scroll, .grid td, .halves .scroll"
    assert ui.locator(boxes).evaluate_all(clipped) == []


def expect_the_health_of_status(ui, dashboard, text):
    expect(ui.locator(".health")).to_have_text(text)
    wait_until(lambda: " ".join(run_json(dashboard.directory, "status")["health"].values()) == text, "`status` differs")


def expect_states(ui, *states):
    expect(ui.locator(".node .badge")).to_have_text(list(states))


def test_a_broken_link_is_named_and_no_node_is_cut_off(ui, dashboard):
    link = {"kind": "partition", "target": "n1", "duration": "10 min", "arguments": {"peers": "n2"}}
    dashboard.call("actions", {"action": "inject-fault", **link})
    health = "degraded the link between n1 and n2 is broken; 1 fault is injected; every shard has a leader"
    expect_the_health_of_status(ui, dashboard, health)
    expect_states(ui, "up", "up", "up")
    expect(ui.get_by_label("Node n2", exact=True)).to_contain_text("cannot reach n1")


def test_a_partition_leaves_a_small_lag_and_with_a_dead_node_no_majority(ui, dashboard, client):
    for number in range(20 * SHARDS):
        client.kv.put(f"lag/{number}", "entry")
    isolated = ui.locator("tbody tr:last-child td:has(.chip.leader)").get_attribute("data-node")
    dead, untouched = sorted({"n1", "n2", "n3"} - {isolated})
    press(ui, f"Partition {isolated}")
    expect_health(ui, f"{isolated} is cut off; 1 fault is injected; every shard has a leader")
    expect(ui.locator(f".grid tbody tr:last-child td[data-node={isolated}] .lag")).to_have_text(re.compile(r"^−[1-3]$"))

    press(ui, f"Kill {dead}")
    causes = "; ".join(sorted([f"{dead} is down", f"{isolated} is cut off"]))
    outage = f"{SHARDS} of {SHARDS} shards and the metadata shard have no majority"
    expect_the_health_of_status(ui, dashboard, f"unavailable {outage}; {causes}; 1 fault is injected")
    expect(ui.get_by_label(f"Node {untouched}", exact=True).locator(".badge")).to_have_text("up")
    expect(ui.locator(".shard-state")).to_have_text(["no majority"] * (SHARDS + 1))
    expect_no_clipping(ui)
    press(ui, "Add node")
    expect(ui.get_by_label("Latest action")).to_contain_text("no node was added, because the metadata shard had no")


def test_a_double_click_counts_once(ui):
    """The second click is sent as soon as the page has changed. The page's clock stands still meanwhile."""
    ui.clock.install()
    ui.reload()
    expect_health(ui, "healthy")
    ui.clock.pause_at(ui.evaluate("Date.now()") / 1000 + 60)
    press(ui, "Kill n2")
    ui.get_by_role("button", name="Start n2").click(force=True)
    open_view(ui, "Faults")
    ui.get_by_label("Fault", exact=True).select_option("latency")
    ui.locator("#fault-by").fill("50 ms")
    press(ui, "Inject")
    faults = ui.get_by_role("region", name="Active faults").locator("tbody tr")
    expect(faults).to_contain_text(["by 50ms"])
    commands = ui.get_by_role("region", name="Commands").get_by_role("listitem")
    expect(commands).to_contain_text(["Injected", "Killed n2."])
    ui.get_by_role("button", name="Inject", exact=True).click(force=True)

    ui.clock.resume()
    ui.get_by_role("button", name=re.compile("^Remove")).press("Enter")
    expect(faults).to_have_count(0)
    expect(commands).to_have_count(3)
    assert ui.get_by_role("region", name="Active faults").evaluate("card => card.contains(document.activeElement)")


CONTRAST = """chips => chips.map(chip => {
    const canvas = new OffscreenCanvas(1, 1).getContext("2d");
    const [dark, light] = ["color", "backgroundColor"].map(property => {
        canvas.fillStyle = getComputedStyle(chip)[property];
        canvas.fillRect(0, 0, 1, 1);
        const [red, green, blue] = [...canvas.getImageData(0, 0, 1, 1).data].map(byte => byte / 255)
            .map(share => share <= 0.04045 ? share / 12.92 : ((share + 0.055) / 1.055) ** 2.4);
        return 0.2126 * red + 0.7152 * green + 0.0722 * blue + 0.05;
    }).sort((a, b) => a - b);
    return light / dark;
})"""


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_the_roles_have_the_contrast_that_wcag_demands(ui, scheme):
    ui.emulate_media(color_scheme=scheme)
    assert min(ui.locator(".chip.leader, .chip.follower").evaluate_all(CONTRAST)) >= 4.5


def test_a_named_credential_sees_the_same_health_until_it_is_revoked(page, dashboard, client, monkeypatch):  # noqa: F811  # The name of the fixture.
    with monkeypatch.context() as environment:
        environment.setenv("TENFOLD_ADDRESS", ",".join(LocalCluster.at(dashboard.directory).addresses.values()))
        environment.setenv("TENFOLD_TOKEN", client.access.create("viewer", "read:kv").token)
        with start_command("ui", "--no-open", cwd=dashboard.directory.parent) as process:
            environment.undo()
            page.goto(read_line(process).strip())
            expect_health(page, "healthy")
            expect(page.locator("main > .banner")).to_contain_text("cannot read the traffic and events")

            link = {"kind": "partition", "target": "n1", "duration": "10m", "arguments": {"peers": "n2"}}
            dashboard.call("actions", {"action": "inject-fault", **link})
            expect_health(page, "degraded the link between n1 and n2 is broken;")
            expect_states(page, "up", "up", "up")
            dashboard.call("actions", {"action": "kill", "node": "n3"})
            expect_health(page, "have no majority; n3 is down; the link between n1 and n2 is broken")
            dashboard.call("actions", {"action": "heal"})
            expect_health(page, "healthy")

            client.access.revoke("viewer")
            expect_health(page, "unknown n1, n2 and n3 refuse the dashboard's requests")
            expect(page.locator(".shard-state")).to_have_text(["unknown"] * (SHARDS + 1))


def test_clients_show_a_lease_running_out_and_a_killed_node(ui, client):
    ui.get_by_role("button", name="Start clients").press("Enter")
    expect(ui.get_by_label("Latest action")).to_contain_text("tenfold chaos watch")
    clients = ui.get_by_role("region", name="Clients")
    lock = clients.get_by_role("group", name="Lock")
    expect(lock).to_contain_text("held by worker-")
    expect(ui.get_by_role("button", name="Stop clients")).to_be_focused()
    press(ui, "Kill the holder")
    expect(ui.get_by_label("Latest action")).to_contain_text("Killed worker-")
    expect(lock).to_contain_text(re.compile(r"The lock came free [\d.]+ s after worker-\d was killed"))
    press(ui, "Kill n1")
    expect(clients.get_by_label("What happened")).to_contain_text("n1 is down")
    expect(clients.get_by_label("Stalled shards")).to_contain_text("Last outage")
    for width in (390, 700, 1000, 1180, 1280):
        ui.set_viewport_size({"width": width, "height": 800})
        expect_no_clipping(ui)

    open_view(ui, "Traffic")
    expect(ui.get_by_role("region", name="Operations")).to_contain_text("Worst p99")
    expect_no_clipping(ui)
    open_view(ui, "Cluster")

    press(ui, "Stop clients")
    expect(clients.get_by_label("Verdict")).to_contain_text("verdict: ok")
    expect(clients.locator("td[data-label=lost]")).to_have_text(["0"] * 6)
    assert client.kv.count("tenfold-watch") == 0
    with ui.expect_popup() as report:
        clients.get_by_label("Verdict").get_by_role("link").click()
    expect(report.value.locator(".chart-plot").first).to_be_visible()  # Its scripts draw that.


@pytest.mark.extended
def test_an_outage_is_explained_beside_the_nodes_and_in_the_traffic_view(ui):
    press(ui, "Start clients")
    clients = ui.get_by_role("region", name="Clients")
    expect(clients.get_by_role("group", name="Lock")).to_contain_text("held by")
    press(ui, "Kill n1")
    press(ui, "Pause n2")
    stalls = clients.get_by_label("Stalled shards")
    expect(stalls).to_contain_text(re.compile("failing for .* Shards 1, 2, 3: no majority: n1 is down and n2 does not"))
    expect(stalls).to_contain_text("unreadable for now")
    open_view(ui, "Traffic")
    expect(ui.get_by_label("Outage")).to_contain_text(f"{SHARDS} shards and the metadata cannot serve requests")
    expect(ui.get_by_role("region", name="Requests of the clients")).to_contain_text("errors per second")
    expect(ui.get_by_role("region", name="Errors per second")).not_to_contain_text("No errors")
    open_view(ui, "Cluster")
    press(ui, "Resume n2")
    expect(stalls).to_contain_text("and have resumed")
    press(ui, "Stop clients")
    expect(clients.get_by_label("Verdict")).to_contain_text("verdict: ok")


def test_a_banner_lists_late_deliveries_as_text_until_they_end(ui):
    """A backlog needs a shard that is down while another is up, so it is added to the replies of the server."""
    problems = [f"1 delivery waiting from shard 1 to shard {shard}, the oldest (to {MARKUP})" for shard in range(2, 8)]

    def add_problems(route):
        update = route.fetch().json()
        for number, node in enumerate(update["cluster"]["nodes"]):
            node["sample"]["delivery_problems"] += problems[2 * number : 2 * number + 2]
        route.fulfill(json=update)

    banner = ui.get_by_role("status", name="Deliveries")
    expect(banner).to_have_count(0)
    ui.route("**/api/state?*", add_problems)
    expect(banner.locator(":scope > div > div")).to_have_text([*problems[:4], "and 2 more"])
    problems.clear()
    expect(banner).to_have_count(0)
    ui.unroute_all(behavior="wait")


def explain_write(ui, key):
    """Send a write from the Explain view, and return the explanation that the page got."""
    open_view(ui, "Explain")
    ui.get_by_label("Key").fill(key)
    with ui.expect_response("**/api/explain") as response:
        press(ui, "Send and explain")
    return response.value.json()["explanation"]


def test_the_pages_explain_a_write_without_a_node_and_the_election_before_it(ui, dashboard):
    victim = explain_write(ui, MARKUP)["leader"]
    dashboard.call("actions", {"action": "kill", "node": victim})
    explanation = explain_write(ui, MARKUP)
    expect(ui.get_by_label(f"Replica {victim}")).to_contain_text(f"{victim} is down")
    expect(ui.get_by_text("in the majority")).to_have_count(2)
    steps = ui.get_by_label("Steps").locator("li:not(.heading)")
    expect(steps).to_contain_text([f"{step['node']} {step['text']}" for step in explanation["steps"]])
    ui.set_viewport_size({"width": 390, "height": 800})
    assert ui.evaluate("document.documentElement.scrollWidth") <= 390
    assert ui.locator("#app img").count() == 0

    open_view(ui, f"Shard {explanation['shard']}")
    expect(ui.get_by_role("region", name="Elections")).to_contain_text(
        f"{explanation['leader']} wins with 2 of 3 votes"
    )
    expect(ui.locator(".elections details[open]")).to_contain_text("has a majority and leads")
    expect(ui.locator(".logs tbody tr", has_text=f"put {MARKUP}").last).to_contain_text("unknown")
    assert ui.evaluate("document.documentElement.scrollWidth") <= 390
    assert ui.locator("#app img").count() == 0


def test_the_moves_of_a_key_are_told_in_their_order(ui, dashboard):
    """The server lists the latest target first, here n4, although this shard went there first."""
    shard = dashboard.get("locate", key="greeting")["shard"]
    move = {"shard": shard, "hashes": [], "why": "", "state": "done", "keys": None}
    arrivals = [
        {"node": "n4", "summary": "", "moves": [move | {"source": "n1", "epoch": 4}]},
        {"node": "n1", "summary": "", "moves": [move | {"source": "n2", "epoch": 7}]},
    ]
    ui.route("**/api/moves?*", lambda route: route.fulfill(json={"command": "", "nodes": arrivals}))
    open_view(ui, "Moves")
    ui.get_by_label("Find a key").fill("greeting")
    expect(ui.get_by_label("Fate of the key")).to_contain_text(re.compile(r"from n1 to n4\. .* from n2 to n1\."))
    ui.unroute_all(behavior="wait")


def test_a_dead_letter_is_redriven(ui, client):
    make_dead_letter(client, "jobs", "failed", MARKUP)
    open_view(ui, "Services", "Queues")
    ui.get_by_role("link", name="failed").first.click()
    expect(ui.get_by_role("cell", name=MARKUP)).to_be_visible()
    press(ui, "Redrive dead letters")
    expect(ui.get_by_text("This queue is empty.")).to_be_visible()
    assert client.queue.receive("jobs", wait=LIMIT_S).body == MARKUP.encode()


def test_markup_in_a_key_and_its_value_stays_text(ui, client):
    client.kv.put(MARKUP, "<script>alert(2)</script>")
    open_view(ui, "Services", MARKUP)
    expect(ui.get_by_role("heading", name=f"Keys / {MARKUP}")).to_be_visible()
    expect(ui.locator("pre")).to_have_text("<script>alert(2)</script>")
    assert ui.locator("#app img, #app script").count() == 0


@pytest.mark.extended
def test_updates_keep_the_focus_the_text_and_the_scroll_position(ui, client):
    for number in range(30):
        client.kv.put(f"paged/{number:02}", "old")
    open_view(ui, "Services")
    field = ui.get_by_label("Key prefix")
    field.press_sequentially("paged/")
    field.press("ArrowLeft")
    expect(ui.locator("footer code")).to_contain_text("--prefix paged/ ")
    ui.evaluate("scrollTo(0, 40)")
    client.kv.put("paged/00", "new")
    expect(ui.get_by_role("cell", name="new")).to_be_attached()
    expect(field).to_be_focused()
    assert field.evaluate("field => [field.value, field.selectionStart, scrollY]") == ["paged/", 5, 40]
    press(ui, "Next")
    expect(ui.locator("tbody tr")).to_have_count(5)
    press(ui, "Previous")
    expect(ui.locator("tbody tr")).to_have_count(25)


def test_the_form_offers_the_error_codes_of_the_operation(ui):
    open_view(ui, "Faults")
    form = ui.get_by_role("region", name="Inject a fault")
    form.get_by_label("Fault", exact=True).select_option("error")
    form.get_by_label("Protocol").select_option("s3")
    form.get_by_label("Applied").select_option("true")
    expect(form.get_by_label("Error code").locator("option")).to_have_text(["default", "InternalError"])
    form.get_by_label("Error code").select_option("InternalError")
    expect(form.locator("code")).to_contain_text("tenfold fault error s3 --code InternalError --applied --for 30s")
    press(ui, "Inject")
    expect(ui.get_by_role("region", name="Active faults")).to_contain_text("code InternalError, applied")
    press(ui, "Heal everything")
    expect(ui.get_by_role("region", name="Active faults")).to_contain_text("No fault is active")


def test_a_partition_is_injected_and_healed(ui, dashboard):
    open_view(ui, "Faults")
    form = ui.get_by_role("region", name="Inject a fault")
    form.get_by_label("Node", exact=True).select_option("n2")
    form.get_by_label("Other side").select_option("n3")
    form.get_by_label("Direction").select_option("out")
    form.get_by_label("Lasts for").fill("10m")
    expect(form.locator("code")).to_contain_text("tenfold fault partition n2 --from n3 --direction out --for 10m")
    parse_command(form.locator("code").text_content())
    press(ui, "Inject")
    expect(ui.get_by_role("region", name="Active faults")).to_contain_text("n2 -> n3")
    assert [fault["kind"] for fault in run_json(dashboard.directory, "fault", "list")["faults"]] == ["partition"]
    press(ui, "Heal everything")
    expect(ui.get_by_role("region", name="Active faults")).to_contain_text("No fault is active")


@pytest.mark.extended
def test_the_page_works_without_a_majority_and_across_a_restart(ui, dashboard, client):
    client.kv.put("survivor", "still here")
    press(ui, "Pause n1")
    expect(ui.get_by_label("Node n1")).to_contain_text("paused")
    press(ui, "Kill n2")
    expect_health(ui, f"{SHARDS} of {SHARDS} shards and the metadata shard have no majority")
    ui.get_by_label("Find a key").fill("survivor")
    expect(ui.get_by_label("Location of the key")).to_contain_text("which has no leader")
    press(ui, "Kill n1")
    expect(ui.get_by_label("Node n1")).to_contain_text("down")
    assert "out of date" in dashboard.browse("keys")["notice"]

    press(ui, "Kill n3")
    expect_health(ui, "down no node is running")
    press(ui, "Start all nodes")
    expect_health(ui, "healthy")
    open_view(ui, "Services")
    ui.get_by_label("Key prefix").fill("surv")
    expect(ui.get_by_role("cell", name="still here")).to_be_visible()


def test_the_ring_shows_the_positions_that_the_command_line_lists(ui, dashboard):
    expect(ui.locator(".ring-positions")).to_have_count(3)
    ui.get_by_label("Find a key").fill("greeting")
    shard = dashboard.get("locate", key="greeting")["shard"]
    listed = run_json(dashboard.directory, "ring", "--positions")["shards"][shard - 1]["clockwise"]
    expect(ui.locator(".clockwise text")).to_have_text([point["node"] for point in listed])


@pytest.mark.extended
def test_a_postgres_failover_is_shown_with_the_connections_that_it_broke(ui, dashboard):
    url = LocalCluster.at(dashboard.directory).env()["DATABASE_URL"]
    with closing(psycopg.connect(url)) as first, closing(psycopg.connect(url)):
        card = ui.locator(".node", has_text="Postgres primary")
        primary = card.locator("h2").inner_text()
        sequence = dashboard.get("state", after=0)["sequence"]
        dashboard.get("state", after=sequence + 1, until=lambda update: update["sequence"] > sequence + 1)
        press(ui, f"Kill {primary}")
        open_view(ui, "Traffic")
        errors = ui.get_by_role("region", name="Errors per second")
        expect(errors).to_contain_text(f"Postgres lost its primary on {primary}, which broke 2 connections")
        expect(errors).to_contain_text(f"Postgres failed over from {primary} to n")
        expect(errors.locator(".chart-legend")).to_contain_text("broken Postgres connections")
        expect(errors).not_to_contain_text("No errors")
        with pytest.raises(psycopg.OperationalError):
            first.execute("select 1")


@pytest.mark.extended
def test_replicas_move_to_an_added_node(ui, client):
    """This test and the next come last, because the others expect three nodes."""
    for number in range(10 * SHARDS):
        client.kv.put(f"!{MARKUP}{number}", "sorts first")
    press(ui, "Add node")
    expect(ui.locator(".move", has_text="→ n4")).not_to_have_count(0)
    expect(ui.locator("td[data-node=n4] :is(.follower, .leader)")).not_to_have_count(0)
    open_view(ui, "Faults")
    expect(ui.get_by_role("region", name="Commands")).to_contain_text("Added n4 in zone a and moved")
    open_view(ui, "Moves")
    moves = ui.get_by_role("region", name="Moved to n4").get_by_role("listitem")
    expect(moves).to_have_count(1)
    expect(moves.first).to_contain_text(f"had {SHARDS} replicas, and n4 had 0")
    named_nodes = re.search(r"first meets (.*), so", moves.first.inner_text())[1].split(", ")
    expect(moves.first.locator(".clockwise text")).to_contain_text(named_nodes)
    key = moves.first.locator(".keys code").first.inner_text()
    assert MARKUP in key and ui.locator("#app img").count() == 0
    ui.get_by_label("Find a key").fill(key)
    expect(ui.get_by_label("Fate of the key")).to_contain_text("to n4")


@pytest.mark.extended
def test_a_node_whose_replicas_have_left_is_refilled_by_a_button(ui, dashboard):
    if ui.locator(".node").count() == 3:
        press(ui, "Add node")
        expect(ui.get_by_label("Latest action")).to_contain_text("Added n4")
    banner = ui.get_by_role("status", name="Uneven replicas")
    expect(banner).to_have_count(0)
    run_json(dashboard.directory, "node", "drain", "n4")  # A repair does the same, but only after a minute.
    run_json(dashboard.directory, "node", "drain", "n4", "--undo")
    expect(banner).to_contain_text("n4 holds no replicas")
    press(ui, "Rebalance")
    expect(ui.get_by_label("Latest action")).to_contain_text(re.compile(r"Moved [1-9]"))
    expect(banner).to_have_count(0)
