"""Follows docs/train/cpp.md: installs the SDK, builds a trainer and runs it."""

from support.manual_blocks import BLOCK, blocks, read
from support.terminal import Terminal
from support.toolchain import TOOLCHAIN


def test_two_cpp_workers_train_under_bsp_and_async(tmp_path):
    page = read("docs/train/cpp.md")
    for block in blocks(page):
        if block.title:
            (tmp_path / block.title).write_text(block.code)
    commands = BLOCK.sub(lambda block: "" if block[2] else block[0], page)
    # The tree under test is already built.
    commands = commands.replace("ninja -C build/release paramo_client\n", "")

    with Terminal(tmp_path) as terminal:
        terminal.env["PATH"] = ":".join([*TOOLCHAIN, terminal.env["PATH"]])
        terminal.follow(commands)

    cache = (tmp_path / "out/CMakeCache.txt").read_text()
    assert f"paramo_DIR:PATH={tmp_path}/build/sdk/" in cache
