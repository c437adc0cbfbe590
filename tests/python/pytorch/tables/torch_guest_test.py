"""What the package changes in PyTorch, and what it does if PyTorch changes."""

import subprocess
import sys
import types
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
from support.waiting import TIMEOUT

import paramo

torch = pytest.importorskip("torch")
from torch.distributed.checkpoint import state_dict as states  # noqa: E402

from paramo.torch import assumptions, callers, private  # noqa: E402
from paramo.torch.tensor import patching  # noqa: E402

# Any optimizer imports torch._dynamo, which changes PyTorch itself.
IMPORT = r"""
import copyreg, importlib, inspect, re, signal, sys, threading
import torch, torch._dynamo, torch.distributed.checkpoint, torch.nn.parallel
from torch.utils.dlpack import to_dlpack

def describe():
    modules = [x for name, x in sys.modules.items() if name.startswith("torch")]
    found = {(x, k): y for x in modules for k, y in vars(x).items()}
    classes = {x for x in found.values() if issubclass(type(x), type)}
    found |= {(x, k): y for x in classes for k, y in vars(x).items()}
    hooks = sys.modules["torch.optim.optimizer"]._global_optimizer_pre_hooks
    return found, (
        torch._C._dispatch_dump("aten::_has_compatible_shallow_copy_type"),
        len(hooks), dict(copyreg.dispatch_table), threading.active_count(),
        signal.getsignal(signal.SIGTERM),
    )

before, others = describe()
import paramo.torch
after, later = describe()
assert not [key for key, x in before.items() if after.get(key) is not x]
assert later == others

plain = to_dlpack
paramo.torch.Embedding(1, 1)
assert describe()[1][0] != others[0]
assert plain is not to_dlpack is torch.utils.dlpack.to_dlpack

# A second import, without any of the names that can be deleted.
source = open(paramo.torch.private.__file__).read()
names = re.findall(r'_find\(\s*"(.*?)",\s*"(\w+)"', source)
assert len(names) > 15
if "skip(" in inspect.getsource(torch._dynamo.decorators.disable):
    names.remove(("torch._dynamo.decorators", "skip"))  # PyTorch needs it
for module, name in names:
    vars(importlib.import_module(module)).pop(name, None)
for name in [x for x in sys.modules if x.startswith("paramo.torch")]:
    del sys.modules[name]
private = importlib.import_module("paramo.torch.private")
for use in private.swap_impl, lambda: private.without_functions.x:
    try:
        use()
    except paramo.FailedPrecondition as error:
        print(error.message)
"""


def test_the_import_changes_nothing_and_needs_no_private_name():
    done = subprocess.run(
        [sys.executable, "-c", IMPORT],
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
    )
    assert done.stdout.splitlines() == [
        f"in PyTorch {torch.__version__}, torch._C.{name} is missing"
        for name in ("_swap_tensor_impl", "DisableTorchFunctionSubclass")
    ], done.stderr


@pytest.mark.parametrize(
    ("check", "owner", "name", "value"),
    [
        ("check_clipping", callers, "_CLIPPING", "torch.moved."),
        ("check_clipping", assumptions, "NORMS", ("renamed",)),
        ("check_scaler", callers, "scaler_in_step", lambda: None),
        ("check_scaler", private, "HANDLES_SCALING", "renamed"),
        ("check_scaler", private, "mark_overflow", lambda x, _: x.renamed),
        ("check_loading", callers, "_stack", tuple),
        ("check_words", assumptions, "_WORDS", {"hub.py": ["_renamed_"]}),
        ("check_tensors", private, "version", lambda _: 0),
        ("check_tensors", private, "hooked", lambda _: [1]),
    ],
)
def test_a_broken_assumption_names_the_release(
    check, owner, name, value, monkeypatch
):
    run = getattr(assumptions, check).__wrapped__
    run()
    monkeypatch.setattr(owner, name, value)
    with pytest.raises(paramo.FailedPrecondition) as error:
        run()
    assert torch.__version__ in error.value.message


def test_a_start_warns_of_a_newer_release_and_a_missing_name(monkeypatch):
    check = assumptions.check_release.__wrapped__
    check()  # a warning is an error
    monkeypatch.setattr(private, "IS_TESTED", False)
    monkeypatch.setattr(torch, "__version__", "3.0.0a0+git1")
    monkeypatch.setattr(private, "swap_impl", private._find("torch", "_gone"))
    with pytest.warns(paramo.torch.DifferenceWarning) as seen:
        check()
    newer, missing = (str(x.message) for x in seen)
    assert "3.0.0a0+git1 is newer" in newer and "_gone is missing" in missing


def test_state_functions_that_have_moved_are_refused():
    assumptions.check_state_functions.__wrapped__(states)
    moved = types.SimpleNamespace(**vars(states) | {"__name__": "torch.moved"})
    with pytest.raises(paramo.FailedPrecondition, match="get_state_dict"):
        assumptions.check_state_functions.__wrapped__(moved)


def test_a_thread_waits_for_the_patch_that_another_is_applying():
    others = []

    @patching.once
    def patch():
        assert not others
        others.append(pool.submit(patch))
        assert not wait(others, timeout=0.1).done
        return object()

    with ThreadPoolExecutor() as pool:
        assert patch() is others[0].result()
