"""Prints what the client aetcd gets from an empty store. The output must be the same for etcd and
for raftgrid. Options that aetcd's methods lack go through its stubs.

usage: etcd_python.py HOST:PORT
"""

import asyncio
import itertools
import sys

import aetcd
from aetcd import rpc

TIMEOUT_S = 120
FRUIT = dict(key=b"fruit/", range_end=b"fruit0")


def plain(message):
    """Returns the fields that are set, without headers. Long values become their length."""
    if isinstance(message, bytes) and len(message) > 100:
        return f"{len(message)} bytes"
    if isinstance(message, (bytes, str, int)):
        return message
    if hasattr(message, "ListFields"):
        return {
            field.name: plain(value)
            for field, value in message.ListFields()
            if field.name != "header"
        }
    return [plain(item) for item in message]


async def step(method, request):
    try:
        response = await method(request)
        outcome = f"revision {response.header.revision} {plain(response)}"
    except rpc.AioRpcError as error:
        outcome = f"{error.code().name} {error.details()}"
    print(f"{type(request).__name__} {plain(request)!s:.300} -> {outcome}")


def put(key, value=b"x", **options):
    return dict(request_put=dict(key=key, value=value, **options))


def get(key, **options):
    return dict(request_range=dict(key=key, **options))


def delete(key, **options):
    return dict(request_delete_range=dict(key=key, **options))


async def ranges(client):
    # No sort target has ties.
    for name, value in zip("bcabbc", "745291"):
        request = rpc.PutRequest(key=f"fruit/{name}".encode(), value=value.encode(), prev_kv=True)
        await step(client.kvstub.Put, request)
    await step(client.kvstub.Put, rpc.PutRequest(key=b"\xff\x00", value=b"\x00\xfe"))
    cases = [{}, dict(serializable=True), dict(keys_only=True), dict(count_only=True)]
    cases += [dict(revision=revision) for revision in (-1, 1, 3, 6)]
    cases += [dict(sort_target=target, sort_order=order) for target in range(5) for order in (1, 2)]
    cases += [dict(min_mod_revision=6), dict(max_mod_revision=6)]
    cases += [dict(min_create_revision=3), dict(max_create_revision=3)]
    cases += [dict(sort_target="VALUE", sort_order="DESCEND", keys_only=True)]
    for options, limit in itertools.product(cases, (0, 1, 2)):
        await step(client.kvstub.Range, rpc.RangeRequest(**FRUIT, **options, limit=limit))
    await step(client.kvstub.Range, rpc.RangeRequest(**FRUIT, sort_target="CREATE"))
    for key, end in [
        (b"fruit/b", b""),
        (b"fruit/b", b"\0"),
        (b"\0", b"\0"),
        (b"fruit/a", b"fruit/c"),
    ]:
        await step(client.kvstub.Range, rpc.RangeRequest(key=key, range_end=end))


async def transactions(client):
    targets = [dict(target="VERSION", version=2), dict(target="CREATE", create_revision=0)]
    targets += [
        dict(target="MOD", mod_revision=8),
        dict(target="VALUE", value=b"1"),
        dict(target="LEASE", lease=0),
    ]
    for keys, target, result in itertools.product(
        [dict(key=b"fruit/c"), dict(key=b"none"), FRUIT], targets, range(4)
    ):
        await step(
            client.kvstub.Txn, rpc.TxnRequest(compare=[dict(**keys, **target, result=result)])
        )
    # Inner comparisons see the keys as they were before the transaction. Reads see its writes.
    inner = dict(
        compare=[dict(key=b"t/outer", target="VERSION", version=0)],
        success=[put(b"t/new"), dict(request_txn=dict(success=[get(b"t/", range_end=b"t0")]))],
        failure=[delete(b"fruit/a", prev_kv=True), get(b"t/outer")],
    )
    for _ in range(2):
        await step(
            client.kvstub.Txn,
            rpc.TxnRequest(success=[put(b"t/outer", prev_kv=True), dict(request_txn=inner)]),
        )
    await step(client.kvstub.Txn, rpc.TxnRequest())
    await step(
        client.kvstub.Txn, rpc.TxnRequest(success=[put(b"t/both")], failure=[put(b"t/both")])
    )
    await step(client.kvstub.Txn, rpc.TxnRequest(success=[delete(b"t/both"), delete(b"t/both")]))
    await step(
        client.kvstub.DeleteRange, rpc.DeleteRangeRequest(key=b"t/", range_end=b"t0", prev_kv=True)
    )


async def leases(client):
    await step(client.leasestub.LeaseGrant, rpc.LeaseGrantRequest(ID=7, TTL=3600))
    await step(client.leasestub.LeaseGrant, rpc.LeaseGrantRequest(ID=7, TTL=3600))
    for options in [
        dict(value=b"1", lease=7),
        dict(value=b"2", ignore_lease=True),
        dict(ignore_value=True, lease=7),
    ]:
        await step(client.kvstub.Put, rpc.PutRequest(key=b"leased", prev_kv=True, **options))
    for _ in range(2):
        info = await client.get_lease_info(7)
        print(
            "lease",
            min(info.TTL, 1),
            info.grantedTTL,
            list(info.keys),
            (await client.refresh_lease(7)).TTL,
        )
        await step(client.kvstub.Range, rpc.RangeRequest(key=b"leased"))
        await step(client.leasestub.LeaseLeases, rpc.LeaseLeasesRequest())
        await step(client.leasestub.LeaseRevoke, rpc.LeaseRevokeRequest(ID=7))


async def watches(client):
    stream = rpc.WatchStub(client.channel).Watch()

    async def ask(**request):
        await stream.write(rpc.WatchRequest(**request))
        response = await stream.read()
        print(f"watch {request} -> revision {response.header.revision} {plain(response)}")
        return response.watch_id

    async def events(count):
        """Servers may group events differently, and serve the watches in any order."""
        found = []
        fragments = False
        while len(found) < count:
            response = await stream.read()
            found += [(response.watch_id, plain(event)) for event in response.events]
            fragments |= response.fragment
        for watch_id, event in sorted(found, key=lambda pair: pair[0]):
            print("event", watch_id, event)
        print("fragments", fragments)

    for count, options in [
        (7, {}),
        (7, dict(prev_kv=True)),
        (1, dict(filters=[0])),
        (6, dict(filters=[1])),
    ]:
        watch_id = await ask(create_request=dict(**FRUIT, start_revision=1, **options))
        await events(count)
        await ask(cancel_request=dict(watch_id=watch_id))
    revision = (await client.put(b"w/a", b"before")).header.revision
    await ask(create_request=dict(key=b"w/a", watch_id=50))
    await ask(create_request=dict(key=b"w/a", watch_id=50))
    await ask(create_request=dict(key=b"z", range_end=b"a"))
    await ask(create_request=dict(key=b"w/", range_end=b"\0", prev_kv=True, progress_notify=True))
    await ask(create_request=dict(key=b"w/b", start_revision=revision + 2))
    await client.kvstub.Txn(rpc.TxnRequest(success=[put(b"w/b"), put(b"w/a")]))
    await client.delete_prefix(b"w/")
    await events(7)
    await ask(progress_request={})
    for number in range(5):
        await client.put(b"large/%d" % number, bytes(1_000_000))
    await ask(create_request=dict(key=b"large/", range_end=b"large0", prev_kv=True, fragment=True))
    await client.delete_prefix(b"large/")
    await events(5)
    await step(client.kvstub.Compact, rpc.CompactionRequest(revision=5, physical=True))
    await ask(create_request=dict(**FRUIT, start_revision=4))
    print("compacted", plain(await stream.read()))
    await ask(create_request=dict(**FRUIT, start_revision=5))
    await events(4)
    stream.cancel()


async def bad_input(client):
    kv = client.kvstub
    for keys in [dict(key=b""), dict(key=b"", range_end=b"z"), dict(key=b"z", range_end=b"a")]:
        await step(kv.Range, rpc.RangeRequest(**keys))
        await step(kv.DeleteRange, rpc.DeleteRangeRequest(**keys))
        await step(kv.Txn, rpc.TxnRequest(compare=[keys]))
    # The operand doesn't belong to the target.
    await step(kv.Txn, rpc.TxnRequest(compare=[dict(key=b"none", target="MOD", version=1)]))
    newest = (await kv.Range(rpc.RangeRequest(key=b"k"))).header.revision
    for revision in (newest + 1, 4, 5, 9999):
        await step(kv.Range, rpc.RangeRequest(**FRUIT, revision=revision))
        await step(kv.Txn, rpc.TxnRequest(success=[put(b"k"), get(b"k", revision=revision)]))
        await step(kv.Compact, rpc.CompactionRequest(revision=revision))
    for fields in [
        dict(key=b""),
        dict(key=b"", value=b"x", ignore_value=True),
        dict(key=b"k", lease=404),
        dict(key=b"none", ignore_value=True),
        dict(key=b"none", ignore_lease=True),
        dict(key=b"k", value=b"x", ignore_value=True),
        dict(key=b"k", lease=404, ignore_lease=True),
        dict(key=b"k", value=bytes((1536 << 10) + 1024)),
    ]:
        await step(kv.Put, rpc.PutRequest(**fields))
        await step(kv.Txn, rpc.TxnRequest(success=[put(b"never"), dict(request_put=fields)]))
    for operations in [
        [{}],
        [put(b"k"), put(b"k")],
        [put(b"k"), delete(b"a", range_end=b"z")],
        [put(b"k"), dict(request_txn=dict(success=[put(b"k")]))],
        [put(b"%d" % number) for number in range(129)],
        [dict(request_txn=dict(success=[get(b"none")] * 128))],
    ]:
        await step(kv.Txn, rpc.TxnRequest(success=operations))
        await step(kv.Txn, rpc.TxnRequest(failure=operations))
    await step(kv.Txn, rpc.TxnRequest(compare=[dict(key=b"k")] * 129))
    await step(client.leasestub.LeaseGrant, rpc.LeaseGrantRequest(TTL=1 << 40))
    await step(kv.Range, rpc.RangeRequest(key=b"\0", range_end=b"\0"))


async def methods(client):
    watch = await client.watch(b"m")
    await client.put(b"m", b"1")
    print("replace", await client.replace(b"m", b"1", b"2"), await client.replace(b"m", b"1", b"3"))
    print("get", (await client.get(b"m")).value)
    await client.delete(b"m")
    async for event in watch:
        print("event", event.kind, event.kv.value, event.kv.mod_revision)
        if not event.kv.value:
            break
    await watch.cancel()
    async with client.lock(b"lock", ttl=3600) as lock:
        print("locked", await lock.is_acquired())
    print("locked", await lock.is_acquired())
    members = [member.id async for member in client.members()]
    print("the only member leads", members == [(await client.status()).leader.id])


async def main(endpoint):
    host, port = endpoint.split(":")
    async with aetcd.Client(host, int(port), options={"grpc.enable_http_proxy": 0}) as client:
        for part in (ranges, transactions, leases, watches, bad_input, methods):
            await asyncio.wait_for(part(client), TIMEOUT_S)


asyncio.run(main(sys.argv[1]))
