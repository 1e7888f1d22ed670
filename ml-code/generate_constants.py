"""Translates a Rust file that has only constants to Python. usage: generate_constants.py FILE.rs"""

import re
import sys
from pathlib import Path

CONSTANT = re.compile(r"((?:/// .*\n)+)pub const (\w+): \S+ = ([^;]+);\n")


def translate(path: Path) -> str:
    """Returns a Python module with the constants of a Rust file and their comments. Raises
    ValueError if the file has other items."""
    rust = path.read_text(encoding="utf-8")
    rest = re.sub(r"//!.*", "", CONSTANT.sub("", rust)).strip()
    if rest:
        raise ValueError(
            f"expected only `pub const NAME: TYPE = EXPRESSION;` with a comment, but found: {rest}"
        )
    module = f'"""Generated from crates/pure/proto/src/{path.name} by generate.sh."""\n'
    for comment, name, value in CONSTANT.findall(rust):
        text = "\n".join(line[len("/// ") :] for line in comment.splitlines())
        expression = value.removeprefix("&")  # a slice becomes a list
        module += f'\n{name} = {expression}\n"""{text}"""\n'
    return module


if __name__ == "__main__":
    print(translate(Path(sys.argv[1])), end="")
