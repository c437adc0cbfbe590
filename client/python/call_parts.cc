#include "client/python/call_parts.h"

#include "client/python/batch/batch_keys.h"
#include "paramo/compression.h"
#include "paramo/key_plan.h"

namespace py = pybind11;

namespace paramo::python {

void AddPullParts(const py::list& parts, Call<PullPart>& call) {
  for (const py::handle item : parts) {
    const auto part = py::reinterpret_borrow<py::tuple>(item);
    if (part[1].is_none()) {
      call.parts.emplace_back(part[0].cast<const Tensor&>(),
                              call.memory.WritableFloats(part[2]));
    } else if (py::isinstance<BatchKeys>(part[1])) {
      call.buffers.push_back(part[1].cast<BatchKeys&>().AddParts(call.parts));
    } else {
      call.parts.emplace_back(part[0].cast<const Table&>(),
                              call.memory.Keys(part[1]),
                              call.memory.WritableFloats(part[2]));
    }
    if (part.size() < 4) continue;
    const py::dict extra = part[3];
    if (extra.contains("versions")) {
      call.parts.back().Recording(extra["versions"].cast<RowVersions&>());
      continue;
    }
    call.parts.back().WithState(call.memory.WritableFloats(extra["slots"]),
                                call.memory.Counters(extra["counters"]));
  }
}

void AddPushParts(const py::list& parts, bool initial, Call<PushPart>& call) {
  for (const py::handle item : parts) {
    const auto part = py::reinterpret_borrow<py::tuple>(item);
    if (part[1].is_none()) {
      call.parts.emplace_back(part[0].cast<const Tensor&>(),
                              call.memory.Floats(part[2]));
    } else {
      call.parts.emplace_back(part[0].cast<const Table&>(),
                              call.memory.Keys(part[1]),
                              call.memory.Floats(part[2]));
    }
    PushPart& push = call.parts.back();
    push.initial = initial;
    if (part.size() < 4) continue;
    const py::dict extra = part[3];
    if (extra.contains("lr_scale")) {
      push.WithLrScale(extra["lr_scale"].cast<double>());
      if (extra.contains("compressor")) {
        push.Compressed(extra["compressor"].cast<const PushCompressor&>());
      }
    } else if (extra.contains("delete")) {
      push.AsDelete();
    } else {
      push.AsAssign({call.memory.Floats(extra["slots"]),
                     call.memory.Counters(extra["counters"])});
    }
  }
}

py::tuple TupleOf(const PushAck& ack) {
  return py::make_tuple(ack.lsn, ack.clock, ack.applied, ack.accumulated,
                        ack.dropped, ack.rows_skipped, ack.replicas);
}

}  // namespace paramo::python
