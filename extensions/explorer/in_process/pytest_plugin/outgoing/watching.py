"""Note what the requests of a pair send out of the application: mails, HTTP calls, tasks and the calls of mocks.

No store shows these, so two refunds through a mocked bank would look like one. HTTP calls are noted in the client
library, above the transport that responses, respx and similar tools replace. Only the context of a pair's request is
watched: a thread that it starts may send after the response, and would then be counted in some runs and not in others.
"""

from __future__ import annotations

import hashlib
import json
import sys
import traceback
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial, wraps
from types import MappingProxyType
from typing import Any
from urllib.parse import urlsplit

from ..messages import SAFE_METHODS, Outgoing, OutgoingKind
from ..web.http_run import Patches, WebContext, outgoing_of_request
from ..web.httpx import is_in_process
from .mocked_calls import IDEMPOTENCY_KEY, classify_call
from .replacements import Replacement

PLUGIN_PACKAGE = __name__.rsplit(".", 2)[0]

Describe = Callable[..., "list[Outgoing]"]
"""Gets the `WebContext` and the arguments of a watched method."""


def _watch(class_name: str, method_name: str, describe: Describe, module: Any, context: WebContext) -> None:
    owner = getattr(module, class_name)
    original = getattr(owner, method_name)

    @wraps(original)
    def watched(*arguments: Any, **keywords: Any) -> Any:
        noted = outgoing_of_request.get()
        if noted is not None and not _is_within_logger():
            token = outgoing_of_request.set(None)  # Looking at the arguments may call further mocks.
            with suppress(Exception):  # They may be anything, and the application must get its own error for that.
                noted += describe(context, *arguments, **keywords)
            outgoing_of_request.reset(token)
        return original(*arguments, **keywords)

    setattr(owner, method_name, watched)


def _is_within_logger() -> bool:
    """Django mails each 500 to its admins through a handler of its log, and others post it to a chat."""
    return any(frame.f_globals.get("__name__") == "logging" for frame, _ in traceback.walk_stack(sys._getframe()))


def _describe_mails(_context: WebContext, /, _backend: Any, messages: Any) -> list[Outgoing]:
    return [Outgoing(OutgoingKind.MAIL, "")] * len(messages)


def _describe_celery_task(_context: WebContext, /, _app: Any, name: str, *_: Any, **__: Any) -> list[Outgoing]:
    """An eager task does not get here. It runs at once, and is judged by its effects."""
    return [Outgoing(OutgoingKind.TASK, name)]


def _describe_rq_job(_context: WebContext, /, queue: Any, job: Any, *_: Any, **__: Any) -> list[Outgoing]:
    return [Outgoing(OutgoingKind.TASK, job.func_name)] if queue.is_async else []


def _describe_http_call(context: WebContext, /, _client: Any, request: Any, **_: Any) -> list[Outgoing]:
    """The path is left out, because it may have a random id or a credential."""
    url = urlsplit(str(request.url))
    if request.method in SAFE_METHODS or url.port in context.cluster_ports:
        return []
    key = _idempotency_key(request.headers) or _idempotency_key(_json_body_of(request))
    return [Outgoing(OutgoingKind.CALL, f"{request.method} {url.hostname}", key)]


def _json_body_of(request: Any) -> object:
    """Return the decoded body of a request of httpx or requests, or None. A streamed body is left unread."""
    body = getattr(request, "_content", None) or getattr(request, "body", None)
    if isinstance(body, (bytes, str)):
        with suppress(ValueError):
            return json.loads(body)
    return None


def _describe_httpx_call(context: WebContext, /, client: Any, request: Any) -> list[Outgoing]:
    return [] if is_in_process(client, request) else _describe_http_call(context, client, request)


def _describe_mock_call(context: WebContext, mock: Any, /, *arguments: Any, **keywords: Any) -> list[Outgoing]:
    steps: list[str] = []
    while (replacement := context.replacements.of_mock(mock)) is None and mock._mock_new_parent is not None:
        steps.insert(0, mock._mock_new_name)
        mock = mock._mock_new_parent
    if replacement is None:
        name, original = mock._mock_name or "a mock", mock._spec_class
    else:
        name, original = context.replacements.describe(replacement), replacement.original
    kind = classify_call(original, [name.rpartition(".")[2], *steps], [*arguments, *keywords.values()])
    if kind is None:
        return []
    places = keywords, keywords.get("headers"), keywords.get("json")
    key = next(filter(None, map(_idempotency_key, places)), "")
    return [Outgoing(kind, ".".join([name, *filter(str.isidentifier, steps)]), key)]


def _idempotency_key(fields: object) -> str:
    """Return a digest of the key among these headers, arguments or fields, or ""."""
    for name, value in fields.items() if isinstance(fields, Mapping) else ():
        if value and IDEMPOTENCY_KEY.fullmatch(str(name)):
            return hashlib.sha256(str(value).encode()).hexdigest()
    return ""


def _patch_httpx(module: Any, context: WebContext) -> None:
    for class_name in ("Client", "AsyncClient"):
        _watch(class_name, "_send_single_request", _describe_httpx_call, module, context)


def _patch_mock(module: Any, context: WebContext) -> None:
    _watch("CallableMixin", "_increment_mock_call", _describe_mock_call, module, context)
    original_enter, original_exit = module._patch.__enter__, module._patch.__exit__

    def enter(patch: Any) -> Any:
        result = original_enter(patch)
        is_multiple = patch.attribute_name is not None
        substitute = result.get(patch.attribute_name, patch.new) if is_multiple else result
        context.replacements.add(patch, Replacement(patch.target, patch.attribute, patch.temp_original, substitute))
        return result

    def leave(patch: Any, *exception: Any) -> Any:
        context.replacements.remove(patch)
        return original_exit(patch, *exception)

    module._patch.__enter__, module._patch.__exit__ = enter, leave


def _patch_monkeypatch(module: Any, context: WebContext) -> None:
    original_setattr, original_undo = module.MonkeyPatch.setattr, module.MonkeyPatch.undo

    @wraps(original_setattr)
    def replace(patch: Any, *arguments: Any, **keywords: Any) -> None:
        __tracebackhide__ = True
        original_setattr(patch, *arguments, **keywords)
        if not sys._getframe(1).f_globals.get("__name__", "").startswith(PLUGIN_PACKAGE):
            owner, attribute, original = patch._setattr[-1]
            substitute = getattr(owner, "__dict__", {}).get(attribute)
            context.replacements.add(patch, Replacement(owner, attribute, original, substitute))

    @wraps(original_undo)
    def undo(patch: Any) -> None:
        context.replacements.remove(patch)
        original_undo(patch)

    module.MonkeyPatch.setattr, module.MonkeyPatch.undo = replace, undo


PATCHES: Patches = MappingProxyType(
    {
        "django.core.mail.backends.locmem": partial(_watch, "EmailBackend", "send_messages", _describe_mails),
        "requests.sessions": partial(_watch, "Session", "send", _describe_http_call),
        "httpx": _patch_httpx,
        "httpx2": _patch_httpx,
        "celery.app.base": partial(_watch, "Celery", "send_task", _describe_celery_task),
        "rq.queue": partial(_watch, "Queue", "enqueue_job", _describe_rq_job),
        "unittest.mock": _patch_mock,
        "mock.mock": _patch_mock,
        "_pytest.monkeypatch": _patch_monkeypatch,
    }
)
