// A layer holds what one version changed in one table: values of a fixed size,
// and removed keys. It is immutable, so versions share it without locks.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "common/base/ids.h"

namespace paramo::serving {

// The values that a scan passes at a time, unless one value is larger.
inline constexpr size_t kScanBatchBytes = size_t{128} << 10;

// Fails when nobody needs the result of a long operation any more.
using Continue = std::function<absl::Status()>;

// Errors: DATA_LOSS if a file cannot be read. Threads: any.
class Layer {
 public:
  // `value` is null for a removed key.
  using OnKey = absl::FunctionRef<void(uint32_t index, const uint8_t* value)>;
  // `values` are consecutive, and aligned for floats if their size is.
  using OnBatch = absl::FunctionRef<absl::Status(std::span<const Key> keys,
                                                 const uint8_t* values)>;

  virtual ~Layer() = default;

  // `pending` holds indexes into `keys`. Visits those that the layer has, and
  // leaves the others in `pending`, in any order.
  virtual absl::Status Find(std::span<const Key> keys,
                            std::vector<uint32_t>& pending,
                            OnKey visit) const = 0;
  // Visits all keys that have a value.
  virtual absl::Status Scan(OnBatch visit) const = 0;

  virtual uint64_t rows() const = 0;
  virtual uint64_t memory_bytes() const = 0;
  virtual uint64_t disk_bytes() const = 0;
  // Whether a read has failed.
  virtual bool damaged() const = 0;
};

struct LayerSize {
  size_t value_bytes = 0;
  uint64_t keys_max = 0;  // including removed keys
};

// Threads: one.
class LayerBuilder {
 public:
  virtual ~LayerBuilder() = default;

  // A null `value` removes the key. A key has at most one value, which
  // overrides earlier removals.
  virtual absl::Status Add(Key key, const uint8_t* value) = 0;
  virtual absl::StatusOr<std::unique_ptr<Layer>> Finish() = 0;
};

}  // namespace paramo::serving
