// Turns Python's tuples into the parts of a pull or a push. `_Part` in
// paramo/_core.pyi describes the tuples.
#pragma once

#include <pybind11/pybind11.h>

#include <memory>
#include <vector>

#include "client/python/buffer.h"
#include "paramo/options.h"
#include "paramo/tensor.h"

namespace paramo::python {

// What a call uses until it is over: the arrays' memory, and parts of them.
// Threads: as Borrowed.
template <typename Part>
struct Call {
  Borrowed memory;
  std::vector<Part> parts;
  std::vector<std::shared_ptr<void>> buffers;  // shared with BatchKeys
};

void AddPullParts(const pybind11::list& parts, Call<PullPart>& call);
// `initial` is as in PushPart.
void AddPushParts(const pybind11::list& parts, bool initial,
                  Call<PushPart>& call);

// Returns an `_Ack` of paramo/_core.pyi.
pybind11::tuple TupleOf(const PushAck& ack);

}  // namespace paramo::python
