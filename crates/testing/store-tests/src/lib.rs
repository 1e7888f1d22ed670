//! Empty. Its tests run `raftgrid-store` on RocksDB and on the simulator's disk. Both depend on the
//! store, so the store couldn't be packaged with these tests.
