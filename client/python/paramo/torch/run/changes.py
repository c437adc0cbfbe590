"""Notices what a program loads or writes into its parameters after a step."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from torch import Tensor, nn

from paramo.torch import private
from paramo.torch.run.save_facts import Change
from paramo.torch.tensor import samples, sharded


class ChangeWatch:
    """Watches parameters that the worker itself updates.

    It compares their versions. A write through `data` keeps the version, so it
    also compares a sample of one trained parameter, the probe. A step copies
    that sample twice, and never waits for the device.
    """

    def __init__(self, parameters: Iterable[Tensor]) -> None:
        self._parameters = [
            x
            for x in parameters
            if not (sharded.is_sharded(x) or nn.parameter.is_lazy(x))
        ]
        self._has_load = False
        self._versions: list[int] | None = None  # None during a step
        self._probe: Tensor | None = None
        self._sample: Tensor | None = None
        # The parameters that the loop has written between two steps, and the
        # samples from before and after its last chance to do so.
        self._usual: set[Tensor] | None = None
        self._usual_samples: tuple[Tensor, Tensor] | None = None
        self._last_written: set[Tensor] = set()  # before the last step

    def before_step(self) -> None:
        """Makes the changes so far a part of training."""
        if self._versions is not None:
            self._last_written = set() if self._has_load else self._written()
            self._usual = (self._usual or set()) | self._last_written
            self._usual_samples = None
            if not (
                self._has_load or self._probe is None or self._sample is None
            ):
                self._usual_samples = self._sample, samples.take(self._probe)
        self._versions = None
        self._has_load = False

    def note_state(self) -> None:
        """Takes the present values as unchanged, as after a step."""
        self._has_load = False
        self._versions = list(map(private.version, self._parameters))
        trained = (x for x in reversed(self._parameters) if x.grad is not None)
        self._probe = next(trained, self._probe)
        if self._probe is not None:
            self._sample = samples.take(self._probe)

    def note_load(self) -> None:
        self._has_load = True

    def change(self) -> Change:
        if self._has_load:
            return Change.LOAD
        written = self._written()
        if not (written or self._has_probe_changed()):
            return Change.NONE
        is_usual = written <= self._last_written and not self.is_unusual()
        return Change.USUAL if is_usual else Change.WRITE

    def written(self, names: Mapping[Tensor, str]) -> tuple[str, ...]:
        """Names the parameters whose writes it has noticed."""
        written = self._written()
        if self._probe is not None and self._has_probe_changed():
            written.add(self._probe)
        return tuple(name for x, name in names.items() if x in written)

    def is_unusual(self) -> bool:
        """Returns whether there is a change that the loop does not make after
        every step, as it would a clamp, and that the program has not undone."""
        if self._has_probe_changed():
            usual = self._usual_samples
            return usual is None or _are_equal(*usual)
        if self._usual is None:
            return False
        written = self._written() - self._usual
        return bool(written) and self._probe not in written

    def _written(self) -> set[Tensor]:
        pairs = zip(self._parameters, self._versions or (), strict=False)
        return {x for x, version in pairs if private.version(x) != version}

    def _has_probe_changed(self) -> bool:
        probe = self._probe
        if self._versions is None or probe is None or self._sample is None:
            return False
        return not _are_equal(self._sample, samples.take(probe))


def _are_equal(first: Tensor, second: Tensor) -> bool:
    """Compares the bits, so that a NaN equals itself."""
    return samples.exact_checksum(first) == samples.exact_checksum(second)
