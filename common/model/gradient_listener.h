// Notification that lets communication overlap with the backward pass.
#pragma once

#include <cstddef>
#include <functional>

namespace paramo {

// A model calls this from Gradients(), on the calling thread, as soon as the
// gradient of tensor or dense table `index` is final. Every call of Gradients()
// reports the same indices in descending order, unless the device fails.
using GradientListener = std::function<void(size_t index)>;

}  // namespace paramo
