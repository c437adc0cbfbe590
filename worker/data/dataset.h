// What a reader of examples offers to the training loop.
#pragma once

#include <cstddef>
#include <cstdint>
#include <vector>

#include <functional>
#include "absl/status/status.h"
#include "absl/types/span.h"
#include "common/features/batch.h"

namespace paramo {

// Labelled examples with random access. Immutable once made.
// Threads: any.
class Dataset {
 public:
  virtual ~Dataset() = default;

  virtual size_t examples() const = 0;
  // Floats of one example; 0 where sparse models look it up by its index.
  virtual size_t features() const = 0;
  virtual size_t classes() const = 0;  // labels are in [0, classes)
  // Into how many equal ranges the indices fall such that a worker can read one
  // range without the others.
  virtual size_t shares() const { return 1; }

  // Copies the examples `indices` in that order.
  //
  // Shapes: indices [n], each < examples(); features [n, features()];
  //         labels [n].
  // Errors: whatever the source of the data reports; in-memory sets have none.
  virtual absl::Status Read(absl::Span<const uint32_t> indices,
                            absl::Span<float> features,
                            absl::Span<int32_t> labels) const = 0;

  // Reads the features and labels of batch.indices. Errors: as for Read.
  // A data set with more than 2^32 examples must override this method.
  virtual absl::Status Fill(Batch& batch) const;
};

inline constexpr size_t kScanExamples = 1024;

// Visits all examples in order, kScanExamples at a time, until an error.
absl::Status ForEachBatch(
    const Dataset& data,
    const std::function<absl::Status(const Batch&)>& visit);

}  // namespace paramo
