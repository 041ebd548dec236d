"""Which calls of mocks count as leaving the application."""

import errno
import logging
import smtplib
import socket
import time
import uuid
from types import SimpleNamespace
from unittest import mock

import boto3
import pytest
import requests

from tenfold.extensions.explorer.in_process.pytest_plugin.messages import OutgoingKind
from tenfold.extensions.explorer.in_process.pytest_plugin.outgoing import loopback_only, watching
from tenfold.extensions.explorer.in_process.pytest_plugin.outgoing.replacements import Replacement
from tenfold.extensions.explorer.in_process.pytest_plugin.web.http_run import WebContext, outgoing_of_request

log = logging.getLogger(__name__)


def log_event(text):
    """Its name must not decide."""
    requests.post("http://bank.invalid", data=text)


def send_mail(text):
    log.info(text)


def look_up(currency):
    return requests.get(f"http://rates.invalid/{currency}")


def look_up_postage(parcel):
    return requests.get(f"http://rates.invalid/{parcel.sender}/{parcel.delayed}")


def mail_by_smtp(parcel):
    smtplib.SMTP("mail.invalid").sendmail(parcel.sender, [], "")


def mail_by_sdk(order):
    log.info("sending")
    boto3.client("ses").send_email(Source=order.get("shop"))


def call_any(method):
    log.info("calling")
    return requests.request(method, "http://bank.invalid").json().get("id")


def pay_with_key(key):
    requests.post("http://bank.invalid", headers={"Idempotency-Key": key})


class Gateway:
    def __init__(self):
        self.session = requests.Session()

    def refund(self, cents):
        self._submit(cents)

    def _submit(self, cents):
        self.session.post("http://bank.invalid", json=cents)


@pytest.fixture
def context(monkeypatch):
    for owner, name in (
        (mock.CallableMixin, "_increment_mock_call"),
        (mock._patch, "__enter__"),
        (mock._patch, "__exit__"),
    ):
        monkeypatch.setattr(owner, name, getattr(owner, name))  # This undoes the patches afterwards.
    context = WebContext()
    watching.PATCHES["unittest.mock"](mock, context)
    return context


def kinds_of_calls(original, use, **options):
    application, noted = SimpleNamespace(part=original), []
    with mock.patch.object(application, "part", **options):
        token = outgoing_of_request.set(noted)
        use(application.part)
        outgoing_of_request.reset(token)
    return [item.kind for item in noted]


@pytest.mark.parametrize(
    ("original", "use"),
    [
        (requests.post, lambda post: post("url").raise_for_status()),
        (requests, lambda module: module.Session().request("POST", "url").json().get("id")),
        (smtplib.SMTP, lambda smtp: smtp("host").__enter__().send_message("text")),
        (boto3, lambda module: module.client("ses").send_email(Source="shop")),
        (log_event, lambda function: function("text")),
        (mail_by_sdk, lambda function: function({})),
        (mail_by_smtp, lambda function: function({})),
        (boto3, lambda module: module.resource("sqs").get_queue_by_name(QueueName="jobs").delete()),
        (Gateway(), lambda gateway: gateway.refund(5)),
    ],
)
def test_a_mock_of_something_that_sends_counts_once(context, original, use):
    assert kinds_of_calls(original, use) == [OutgoingKind.CALL]


@pytest.mark.parametrize(
    ("original", "use"),
    [
        (time.time, lambda clock: clock()),
        (time, lambda module: module.gmtime(1)),
        (uuid.uuid5, lambda function: function(1, 2)),
        (log, lambda logger: logger.info("text")),
        (send_mail, lambda function: function("text")),
        (requests.get, lambda get: get("url")),
        (requests.request, lambda request: request("GET", "url")),
        (boto3, lambda module: module.client("ssm").get_parameter(Name="rate")),
        (look_up, lambda function: function("EUR")),
        (look_up_postage, lambda function: function({})),
    ],
)
def test_a_mocked_clock_logger_or_read_does_not_count(context, original, use):
    assert kinds_of_calls(original, use) == []


def test_a_mock_with_autospec_is_known_by_its_original(context):
    assert kinds_of_calls(log_event, lambda function: function("text"), autospec=True) == [OutgoingKind.CALL]


@pytest.mark.parametrize("original", [lambda cents: None, call_any, pay_with_key])
def test_a_mock_is_uncertain_if_its_original_does_not_show_what_it_would_send(context, original):
    assert kinds_of_calls(original, lambda charge: charge(5)) == [OutgoingKind.UNCERTAIN]


@pytest.mark.parametrize("mocked", ["requests.post", "requests.adapters.HTTPAdapter.send"])
@pytest.mark.parametrize(
    ("field", "values", "key_count"), [("idempotency_key", "aa", 1), ("idempotency_key", "ab", 2), ("order", "aa", 0)]
)
def test_only_an_equal_idempotency_key_in_a_json_body_joins_two_calls(
    context, monkeypatch, mocked, field, values, key_count
):
    monkeypatch.setattr(requests.Session, "send", requests.Session.send)  # This undoes the patch afterwards.
    watching.PATCHES["requests.sessions"](requests.sessions, context)
    noted = []
    with mock.patch(mocked, side_effect=requests.ConnectionError):
        token = outgoing_of_request.set(noted)
        for value in values:
            with pytest.raises(requests.ConnectionError):
                requests.post("http://bank.invalid", json={field: value})
        outgoing_of_request.reset(token)
    assert noted and len({item.idempotency_key for item in noted} - {""}) == key_count


def test_what_the_handler_of_a_log_sends_does_not_count(context):
    def log_error(post):
        handler = logging.Handler()
        handler.emit = post
        handler.handle(logging.makeLogRecord({}))

    assert kinds_of_calls(requests.post, log_error) == []


def test_a_replacement_is_known_only_while_it_is_in_place(context):
    with mock.patch("requests.post"):
        assert context.replacements.needed_names() == ["requests.post"]
    assert context.replacements.needed_names() == []


def test_the_mocks_of_two_instances_differ_and_those_of_clocks_and_loggers_are_not_needed(context):
    with mock.patch.object(Gateway(), "refund"), mock.patch.object(Gateway(), "refund"):
        assert len(context.replacements.needed_names()) == 2
    with mock.patch("logging.info"), mock.patch(f"{__name__}.send_mail"), mock.patch(f"{__name__}.time"):
        assert context.replacements.needed_names() == []


def test_a_replaced_test_function_is_not_needed_by_a_request(context, request):
    context.replacements.add(request, Replacement(request.node, "obj", Gateway.refund, None))
    assert context.replacements.needed_names() == []


def test_the_same_attribute_of_an_applications_object_is_needed(context, request):
    context.replacements.add(request, Replacement(Gateway(), "obj", Gateway.refund, None))
    assert context.replacements.needed_names() == ["Gateway#0.obj"]


@pytest.mark.parametrize(("module", "needed"), [("pytest_flask.plugin", []), ("fakes", ["Gateway#0.response_class"])])
def test_only_the_response_class_of_pytest_flask_is_not_needed(context, request, module, needed):
    helpers = type("JSONResponse", (), {"__module__": module})
    substitute = type("Response", (helpers,), {})
    context.replacements.add(request, Replacement(Gateway(), "response_class", Gateway, substitute))
    assert context.replacements.needed_names() == needed


def test_a_borrowed_request_connects_only_to_loopback(monkeypatch):
    reached = []
    monkeypatch.setattr(socket.socket, "connect", lambda _, address: reached.append(address[0]))
    with socket.socket() as connection, loopback_only.loopback_only():
        connection.connect(("127.0.0.1", 1))
        for host in ("192.0.2.1", "bank.invalid"):
            with pytest.raises(ConnectionRefusedError) as refusal:
                connection.connect((host, 1))
            assert refusal.value.errno == errno.ECONNREFUSED
    assert reached == ["127.0.0.1"]
