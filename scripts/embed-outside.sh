#!/bin/sh
# Builds and tests the bank as an embedder would: outside the checkout, from a git dependency, after
# `cargo vendor`, with CMake 4, and beside OpenSSL. It uses the last commit.
# usage: embed-outside.sh GRIDCTL
set -eu
gridctl=$1
checkout=$(cd "$(dirname "$0")/.." && pwd)
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
unset CXX CMAKE_TOOLCHAIN_FILE CARGO_BUILD_BUILD_DIR CARGO_TARGET_DIR

python3 -m venv "$folder/tools"
"$folder/tools/bin/pip" install --quiet 'cmake>=4'
export PATH="$folder/tools/bin:$PATH"
cmake --version | head -n 1

# A test of the bank reads its tutorial.
mkdir -p "$folder/docs/tutorial" "$folder/examples/bank/.cargo"
cp "$checkout/docs/tutorial/replicate-your-own-service.md" "$folder/docs/tutorial"
cd "$folder/examples/bank"
cp -r "$checkout/examples/bank/src" "$checkout/examples/bank/tests" .
cp "$checkout/Cargo.lock" "$checkout/rust-toolchain.toml" .
repository="git = \"file://$checkout\", rev = \"$(git -C "$checkout" rev-parse HEAD)\""
sed -e "s|path = \"[^\"]*/embed\" }|$repository, features = [\"openssl\"] }\nopenssl = \"0.10\"|" \
  -e "s|path = \"[^\"]*\"|$repository|" "$checkout/examples/bank/Cargo.toml" >Cargo.toml
cat >>src/main.rs <<'RUST'

#[test]
fn openssl_works_in_the_same_program() {
    use openssl::ssl::{SslConnector, SslMethod};
    let connector = SslConnector::builder(SslMethod::tls()).unwrap().build();
    assert!(connector.connect("localhost", std::io::Cursor::new(Vec::new())).is_err());
    let dir = tempfile::tempdir().unwrap();
    let port = std::net::TcpListener::bind("0.0.0.0:0").unwrap().local_addr().unwrap().port();
    let address = format!("127.0.0.1:{port}");
    let mut config = Config::new("bank", 1, &address, dir.path(), [(1, &address)]);
    // Only a build with the patches listens there. The namespace has no network.
    config.listen = Some(format!("0.0.0.0:{port}"));
    config.security = Security::Insecure;
    futures::executor::block_on(Replica::<Bank>::start(config)).unwrap();
}
RUST

cargo vendor --respect-source-config vendor >"$folder/sources.toml"
# The steps of its README.
cp -r vendor/raftgrid-grpc/native .cargo/raftgrid
sed -n 's/^   \(\[env\]\|[A-Z_]* = \)/\1/p' .cargo/raftgrid/README.md |
  cat "$folder/sources.toml" - >.cargo/config.toml

began=$(date +%s)
cargo test --offline --no-run
echo "the build outside the checkout took $((($(date +%s) - began) / 60)) minutes"
# The replicas of the tests then use mutual TLS.
"$gridctl" cluster certs --nodes 1,2,3,4 --cluster-name bank --dir "$folder/certs"
export BANK_CERTS="$folder/certs"
unshare --map-root-user --net sh -c 'ip link set lo up && cargo test --offline'
