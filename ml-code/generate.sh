#!/bin/sh
# Generates src/raftgrid/_proto from ../proto, and _wire_limits.py and _exit_code.py from
# constants of the crate `proto`.
# usage: ./generate.sh [OUTPUT FOLDER]
# PYTHON names an interpreter with grpcio-tools. The default is python3.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
out=${1:-$here/src}
python=${PYTHON:-python3}
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
mkdir -p "$root/raftgrid/_proto" "$out/raftgrid/_proto"

# protoc derives the imports of the generated modules from the paths of the .proto files. So the
# files are copied to the path of the Python package.
for name in agent artifact auth cluster job kv ml task types; do
  sed 's#"raftgrid/v1/#"raftgrid/_proto/#' "$here/../proto/raftgrid/v1/$name.proto" > "$root/raftgrid/_proto/$name.proto"
done
"$python" -m grpc_tools.protoc -I "$root" --python_out="$out" --pyi_out="$out" --grpc_python_out="$out" \
  raftgrid/_proto/agent.proto raftgrid/_proto/artifact.proto raftgrid/_proto/auth.proto \
  raftgrid/_proto/kv.proto raftgrid/_proto/ml.proto \
  raftgrid/_proto/cluster.proto raftgrid/_proto/job.proto raftgrid/_proto/task.proto raftgrid/_proto/types.proto
cat > "$out/raftgrid/_proto/__init__.py" <<'INIT'
"""Generated from proto/ by generate.sh. Never edited by hand."""
INIT

constants="$here/../crates/pure/proto/src"
"$python" "$here/generate_constants.py" "$constants/limits.rs" > "$out/raftgrid/_wire_limits.py"
"$python" "$here/generate_constants.py" "$constants/exit_code.rs" > "$out/raftgrid/_exit_code.py"
