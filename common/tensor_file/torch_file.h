// Finds NaNs and infinities in a file of torch.save, without PyTorch.
#pragma once

#include <map>
#include <string>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"

namespace paramo {

// The worst kind of value that a tensor holds, in ascending order.
enum class Finiteness { kFinite, kInfinite, kNan };

// `file` holds one tensor, which gets the name "", or a dict of tensors. It may
// be any bytes. Tensors of other than floating-point types count as finite.
// Errors: DATA_LOSS if it is not such a file
// Cost:   one pass over the values, and a copy of the largest tensor.
absl::StatusOr<std::map<std::string, Finiteness>> ScanTorchFile(
    absl::string_view file);

}  // namespace paramo
