"""Makes the deferred outputs of a group of calls together.

A model calls its tables one by one, and each output needs its memory and its
place in the graph at once. So the first call makes the outputs of all calls
that had the same form in the last pass, and gives them one autograd node. A
later call only takes its output. An unexpected call is a group of one.
"""

from __future__ import annotations

import math
import weakref
from typing import Any

import torch
from torch import Tensor

from paramo.torch import private
from paramo.torch.step.calls import Call
from paramo.torch.step.output import Graph
from paramo.torch.table.rows import Rows
from paramo.torch.tensor import raw_access
from paramo.torch.tensor.deferred import Deferred

# Shape without the width, device, dtype, stream, node or not, inference mode.
_Form = tuple[Any, ...]
_Key = tuple[weakref.ref[Rows], _Form]
# The output, its memory, and the list in which its node expects the call.
_Output = tuple[Deferred, Tensor, list[Call | None], int]


class _Pass:
    """The calls between two pulls."""

    def __init__(self, keys: list[_Key]) -> None:
        self.keys = keys
        self.tables: dict[_Form, list[weakref.ref[Rows]]] = {}
        self.forms: dict[weakref.ref[Rows], list[_Form]] = {}
        for table, form in keys:
            self.tables.setdefault(form, []).append(table)
            self.forms.setdefault(table, []).append(form)


class PreparedOutputs:
    """Each output is an allocation of its own, so one that the program keeps
    holds no other output's memory."""

    def __init__(self) -> None:
        self._passes = weakref.WeakKeyDictionary[Rows, _Pass]()  # by first call
        self._keys: list[_Key] = []  # of the current pass
        self._made: set[_Form] = set()  # forms of the earlier pass
        self._ready: dict[_Key, list[_Output]] = {}

    def take(
        self, call: Call, has_node: bool, graph: Graph
    ) -> tuple[Deferred, Tensor]:
        """Returns an output that does not wait yet, and its unfilled memory."""
        mode = torch.is_inference_mode_enabled()
        form = call.shape, call.device, call.dtype, call.stream, has_node, mode
        key = call.rows.ref, form
        self._keys += (key,)
        if not (ready := self._ready.get(key)):
            self._make(call, form, graph if has_node else None)
            ready = self._ready[key]
        output, buffer, calls, index = ready.pop()
        calls[index] = call
        return output, buffer

    def end_pass(self) -> None:
        if self._keys and (first := self._keys[0][0]()):
            earlier = self._passes.get(first)
            if earlier is None or earlier.keys != self._keys:
                self._passes[first] = _Pass(self._keys)
        self._keys, self._made, self._ready = [], set(), {}

    def _make(self, call: Call, form: _Form, graph: Graph | None) -> None:
        # A weight's hook would be called with None if the loss does not use its
        # table, but another one of the group.
        if graph and private.has_hooks(call.rows.gradient.handle):
            tables = [call.rows]
        else:
            tables = self._expected(call.rows, form)
            hooked = private.hooked([x.gradient.handle for x in tables])
            for index in reversed(hooked) if graph else ():
                del tables[index]
        buffers = _allocate([(*call.shape, x.dim) for x in tables], call)
        outputs: Any = [private.make_subclass(Deferred, x) for x in buffers]
        calls: list[Call | None] = [None] * len(tables)
        if graph:
            outputs = graph.attach_group(tables, calls, outputs)
        ready = self._ready
        for i, rows in enumerate(tables):
            key, output = (rows.ref, form), (outputs[i], buffers[i], calls, i)
            ready[key] = [output, *ready[key]] if key in ready else [output]

    def _expected(self, rows: Rows, form: _Form) -> list[Rows]:
        """Returns the tables of the calls that had the same form as this one.
        If its form has changed, as with a shorter batch, theirs will too."""
        first = self._keys[0][0]()
        if earlier := self._passes.get(first) if first else None:
            forms = earlier.forms.get(rows.ref, ())
            if left := [x for x in forms if x not in self._made]:
                self._made.add(old := form if form in left else left[0])
                return [x for ref in earlier.tables[old] if (x := ref())]
        return [rows]


def _allocate(shapes: list[tuple[int, ...]], like: Call) -> list[Tensor]:
    """Code that reads the memory without telling PyTorch must get an error, or
    at least no plausible values."""
    if raw_access.can_forbid(like.device):
        return raw_access.forbidden(shapes, like.dtype)
    options: Any = {"dtype": like.dtype, "device": like.device}
    if len(shapes) == 1:
        return [torch.full(shapes[0], math.nan, **options)]
    sizes = list(map(math.prod, shapes))
    source = torch.full((sum(sizes),), math.nan, **options)
    buffers = [source.new_empty(size) for size in sizes]
    torch.split_with_sizes_copy(source, sizes, out=buffers)
    return [x.resize_(shape) for x, shape in zip(buffers, shapes, strict=True)]
