"""Access files, TLS and tokens of the client."""

import json
import traceback

import grpc
import pytest
from fake_cluster import Cluster, make_certificate
from refusals import refuse

from raftgrid import AccessDenied, LeaseLost, RaftgridError, export
from raftgrid._client import artifacts, control_plane
from raftgrid._client.access_file import Access, find_access
from raftgrid._client.control_plane import Client, client_from_environment
from raftgrid._common.services import Service
from raftgrid._generated import kv_pb2, types_pb2
from raftgrid.errors import Unavailable
from raftgrid.kv import Keys

SECRET = "rgu_" + "5e" * 32


@pytest.fixture
def plain():
    cluster = Cluster()
    yield cluster
    cluster.server.stop(None)


@pytest.fixture
def user(secure, tmp_path, monkeypatch):
    """The cluster with TLS, and an access file in the environment."""
    monkeypatch.setenv(
        "RAFTGRID_ACCESS", secure.access_file(tmp_path / "access.json", token=SECRET)
    )
    monkeypatch.setattr(control_plane, "PROBE_INTERVAL_S", 3600.0)
    return secure


def refusal(code, reason=types_pb2.REASON_UNSPECIFIED, **more):
    return lambda context: refuse(context, code, reason, "not for you", **more)


def all_text(error):
    """Returns the traceback with the values of all variables."""
    return "".join(traceback.TracebackException.from_exception(error, capture_locals=True).format())


def test_each_kind_of_call_has_the_token_over_tls(user):
    keys = Keys()
    client = client_from_environment()
    keys.put("k", b"v")
    keys.watch("k", 60.0)
    assert keys.get("k").data == b"v"
    assert artifacts.get(client, artifacts.put(client, "a", b"data", "file")) == b"data"
    assert user.calls == [
        (method, f"Bearer {SECRET}") for method in ("Add", "Watch", "Get", "Put", "Stat", "Get")
    ]


@pytest.mark.parametrize("wrong", ["cluster", "ca"])
def test_a_server_with_another_name_or_authority_gets_no_call(secure, tmp_path, wrong):
    value = {"cluster": "other", "ca": make_certificate(tmp_path, "api.lab")[1].decode()}[wrong]
    client = Client(
        Access.read(secure.access_file(tmp_path / "a.json", token=SECRET, **{wrong: value}))
    )
    with pytest.raises(grpc.RpcError) as caught:
        client.call_once(Service(kv_pb2, "KvService"), "Get", kv_pb2.GetRequest(), 60.0)
    assert caught.value.code() == grpc.StatusCode.UNAVAILABLE and secure.calls == []


def test_without_tls_the_token_goes_only_to_loopback_addresses(plain, tmp_path):
    access = Access.read(plain.access_file(tmp_path / "a.json", token=SECRET))
    assert all(access.token_for(f"{host}:1") for host in ("localhost", "127.0.0.2", "[::1]"))
    assert not any(
        access.token_for(f"{host}:1")
        for host in ("10.0.0.1", "localhost.example", "127.0.0.1.example")
    )
    Keys(Client(access)).put("k", b"v")
    # This address also leads to the server, but isn't one of the loopback interface.
    plain.refusals = [refusal(grpc.StatusCode.UNAUTHENTICATED)]
    with pytest.raises(AccessDenied, match="only to loopback"):
        Keys(Client(access.with_endpoints([f"0.0.0.0:{plain.port}"]))).put("k", b"v")
    assert plain.calls == [("Add", f"Bearer {SECRET}"), ("Add", None)]


def test_files_may_begin_with_a_byte_order_mark(plain, tmp_path):
    jwt = tmp_path / "jwt"
    jwt.write_text("first\r\n", encoding="utf-8-sig")
    path = tmp_path / "a.json"
    plain.access_file(path, token=SECRET, token_file=str(jwt))
    path.write_text(path.read_text(), encoding="utf-8-sig")
    Keys(Client(Access.read(path))).put("k", b"v")
    assert plain.calls[0] == ("Add", "Bearer first")


def test_a_token_file_is_read_for_each_call(plain, tmp_path):
    jwt = tmp_path / "jwt"
    jwt.write_text("first\n")
    keys = Keys(
        Client(
            Access.read(plain.access_file(tmp_path / "a.json", token=SECRET, token_file=str(jwt)))
        )
    )
    keys.put("k", b"v")
    jwt.write_text("second\n")
    keys.put("k", b"v")
    assert [token for method, token in plain.calls if method == "Add"] == [
        "Bearer first",
        "Bearer second",
    ]


def test_the_option_comes_before_the_variable_and_the_login(plain, tmp_path, monkeypatch):
    def found(*arguments):
        access = find_access(*arguments)
        return access.token and access.token.secret, list(access.endpoints)

    assert found("", None, "default:1") == (None, ["default:1"])
    plain.access_file(
        tmp_path / "config/raftgrid/access.json", token="login", endpoints=["a:1", "b:1"]
    )
    assert found() == ("login", ["a:1", "b:1"])
    assert found("", "b:1,c:1") == ("login", ["b:1", "c:1"])
    monkeypatch.setenv("RAFTGRID_ENDPOINTS", "c:1")
    assert found() == (None, ["c:1"])
    monkeypatch.setenv(
        "RAFTGRID_ACCESS", plain.access_file(tmp_path / "variable", token="variable")
    )
    assert found() == ("variable", ["c:1"])
    assert found(plain.access_file(tmp_path / "option", token="option"), "d:1") == (
        "option",
        ["d:1"],
    )


@pytest.mark.parametrize(
    "code", [grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED]
)
def test_a_denied_call_is_not_retried_and_its_error_has_no_token(user, code):
    keys = Keys()
    client = client_from_environment(waits=True)
    calls = [lambda: keys.get("k"), lambda: keys.put("k", b""), lambda: keys.watch("k", 60.0)]
    calls += [lambda: artifacts.get(client, "a"), lambda: artifacts.put(client, "a", b"", "file")]
    for call in calls:
        user.refusals = [refusal(code)]
        with pytest.raises(AccessDenied, match="is denied: not for you") as caught:
            call()
        assert SECRET not in all_text(caught.value)
    assert len(user.calls) == len(calls)
    assert SECRET not in f"{find_access()} {vars(find_access().token)} {vars(client)}"


def test_a_read_after_the_end_of_the_lease_raises_lease_lost(user):
    user.refusals = [refusal(grpc.StatusCode.FAILED_PRECONDITION, types_pb2.REASON_STALE_LEASE)] * 2
    for call in (lambda: Keys().get("k"), lambda: artifacts.get(client_from_environment(), "a")):
        with pytest.raises(LeaseLost):
            call()


def test_a_call_above_the_rate_waits_as_long_as_the_replica_asks(user, monkeypatch):
    pauses = []
    monkeypatch.setattr(control_plane.time, "sleep", pauses.append)
    limited = refusal(
        grpc.StatusCode.RESOURCE_EXHAUSTED, types_pb2.REASON_RATE_LIMITED, retry_after_ms=40_000
    )
    user.refusals = [limited] * 2
    assert Keys(timeout_s=600.0).put("k", b"v") == 1
    assert [int(pause) for pause in pauses if pause > 1] == [40] * 2
    user.refusals = [limited]
    with pytest.raises(Unavailable):
        Keys(timeout_s=30.0).put("k", b"v")


def test_probes_and_watches_use_keys_of_the_group(user, monkeypatch):
    monkeypatch.setenv("RAFTGRID_KEY_PREFIX", "groups/vision/")
    monkeypatch.setattr(control_plane, "PROBE_INTERVAL_S", 0.0)
    keys = Keys()
    keys.put("k", b"v")
    keys.watch("k", 1.0)
    read = {user.read_keys.get(timeout=60) for _ in range(2)}
    assert read == {"groups/vision/raftgrid/probe", "groups/vision/k"}


def test_export_uses_its_access_file(secure, tmp_path):
    path = secure.access_file(tmp_path / "a.json", token=SECRET)
    assert export.main(["digits", "--tensorboard", str(tmp_path), "--access", path]) == 1
    assert secure.calls == [("Get", f"Bearer {SECRET}")]


WRONG_FILES = {
    "not JSON": SECRET,
    "a string": json.dumps(SECRET),
    "endpoints": json.dumps({"endpoints": [SECRET]}),
    "token": json.dumps({"endpoints": ["a:1"], "token": f"{SECRET} x"}),
    "type": json.dumps({"endpoints": ["a:1"], "token": [SECRET]}),
    "ca": json.dumps({"endpoints": ["a:1"], "token": SECRET, "cluster": "lab", "ca": ""}),
    "cluster": json.dumps(
        {"endpoints": ["a:1"], "token": SECRET, "ca": "-----BEGIN CERTIFICATE-----"}
    ),
    "token_file": json.dumps({"endpoints": ["a:1"], "token_file": "/nowhere"}),
}


@pytest.mark.parametrize("name", WRONG_FILES)
def test_the_error_of_an_invalid_file_has_no_token(tmp_path, name):
    (tmp_path / "a.json").write_text(WRONG_FILES[name])
    with pytest.raises(RaftgridError, match="failed to use the access file .*a.json") as caught:
        Access.read(tmp_path / "a.json")
    assert SECRET not in all_text(caught.value) and caught.value.__context__ is None


def test_a_token_in_place_of_a_path_is_not_repeated():
    with pytest.raises(RaftgridError, match="access file TOKEN: No such file"):
        Access.read(SECRET)
