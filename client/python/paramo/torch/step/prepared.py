"""Makes the deferred outputs of a group of calls together.

A model calls its tables one by one, and each output needs its memory and its
place in the graph at once. So the first call makes the outputs of all calls
that had the same form in the last pass, and gives these outputs one autograd
node. A later call only takes its output. An unexpected call is a group of one.
"""

from __future__ import annotations

import weakref
from typing import Any

import torch
from torch import Tensor

from paramo.torch import private
from paramo.torch.batch.call import Call
from paramo.torch.step import shared_nodes
from paramo.torch.step.output import Graph
from paramo.torch.table.rows import Rows
from paramo.torch.tensor import raw_access
from paramo.torch.tensor.deferred import Deferred

# The form of an output: its shape without the width, its device, type and
# stream, whether it has an autograd node, and whether inference mode is on.
_Form = tuple[Any, ...]
_Key = tuple[weakref.ref[Rows], _Form]
# An output, its memory, its node's list of calls, and its index in that list.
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
    """Holds the outputs that wait for their calls.

    Each output has its own allocation, so a program that keeps one output does
    not keep the memory of the others.
    """

    def __init__(self) -> None:
        # Maps a table to the last pass that began with a call of that table.
        self._passes = weakref.WeakKeyDictionary[Rows, _Pass]()
        self._keys: list[_Key] = []  # the calls of the current pass
        self._made: set[_Form] = set()  # expected forms that have outputs
        self._ready: dict[_Key, list[_Output]] = {}

    def take(
        self, call: Call, has_node: bool, graph: Graph
    ) -> tuple[Deferred, Tensor]:
        """Returns the call's output and the output's unfilled memory. The
        caller must make the output wait for its rows."""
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
        self._keys = []
        self._made = set()
        self._ready = {}

    def _make(self, call: Call, form: _Form, graph: Graph | None) -> None:
        # A shared node would call a weight's hook with None if the loss used
        # only other tables of the group.
        if graph and private.has_hooks(call.rows.gradient.handle):
            tables = [call.rows]
        else:
            tables = self._expected(call.rows, form)
            hooked = private.hooked([x.gradient.handle for x in tables])
            for index in reversed(hooked) if graph else ():
                del tables[index]
        shapes = [(*call.shape, x.dim) for x in tables]
        buffers = raw_access.unfilled(shapes, call.dtype, call.device)
        outputs: Any = [private.make_subclass(Deferred, x) for x in buffers]
        calls: list[Call | None] = [None] * len(tables)
        # Each place is the list in which a node expects a call, and an index.
        places = [(calls, i) for i in range(len(tables))]
        if graph and shared_nodes.may_share(call.rows) and len(tables) > 1:
            outputs = graph.attach_group(tables, calls, outputs)
            shared_nodes.add(outputs)
        elif graph:
            places = [([None], 0) for _ in tables]
            for i, (own, _) in enumerate(places):
                [outputs[i]] = graph.attach_group(
                    [tables[i]], own, [outputs[i]]
                )
        ready = self._ready
        for i, rows in enumerate(tables):
            key = (rows.ref, form)
            output = (outputs[i], buffers[i], *places[i])
            ready[key] = [output, *ready[key]] if key in ready else [output]

    def _expected(self, rows: Rows, form: _Form) -> list[Rows]:
        """Returns the tables that shared a form with `rows` in the last pass.

        If the form of this call has changed, as with a shorter batch, the other
        calls are expected to change in the same way.
        """
        first = self._keys[0][0]()
        if earlier := self._passes.get(first) if first else None:
            forms = earlier.forms.get(rows.ref, ())
            if left := [x for x in forms if x not in self._made]:
                self._made.add(old := form if form in left else left[0])
                return [x for ref in earlier.tables[old] if (x := ref())]
        return [rows]
