"""Runs the benchmark `embedded` and its twin with openraft in turns, and prints the medians."""

import statistics
import subprocess

TURNS = 5
OURS = "cargo bench --quiet -p raftgrid-benches --bench embedded"
OPENRAFT = "cargo run --quiet --release --locked --manifest-path benches/openraft/Cargo.toml"


def rates(command: str) -> dict[int, float]:
    """Returns the puts per second, by the number of callers."""
    output = subprocess.run(command.split(), check=True, stdout=subprocess.PIPE, text=True).stdout
    rows = [line.split("|") for line in output.splitlines()[2:]]
    return {int(row[1]): float(row[2]) for row in rows}


def main() -> None:
    turns = [(rates(OURS), rates(OPENRAFT)) for _ in range(TURNS)]
    print("| callers | puts per second | openraft | ratio (least to most) |\n|---|---|---|---|")
    for callers in turns[0][0]:
        ours = [turn[0][callers] for turn in turns]
        theirs = [turn[1][callers] for turn in turns]
        ratios = [our / their for our, their in zip(ours, theirs, strict=True)]
        print(
            f"| {callers:,} | {statistics.median(ours):,.0f} | {statistics.median(theirs):,.0f} "
            f"| {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}) |"
        )


if __name__ == "__main__":
    main()
