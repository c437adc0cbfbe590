// The interface of the module paramo_parquet, the only code that sees Apache
// Arrow. It is loaded at run time, because Arrow is large and optional.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"

namespace paramo {

struct ParquetInput {
  uint64_t bytes = 0;
  // Returns the number of bytes read, which is short only at the end.
  std::function<absl::StatusOr<size_t>(uint64_t offset, std::span<char> out)>
      read;
  // The first read takes this much of the end, hoping that it is the footer.
  size_t footer_guess_bytes = 4096;
};

struct ParquetField {
  std::string name;
  std::string type;  // for messages
  enum class Shape { kValue, kList, kUnsupported } shape = Shape::kValue;
};

// A column to read.
struct ParquetRequest {
  size_t field = 0;
  bool as_numbers = false;  // where the type allows
  bool typed = false;       // reading version 2
};

// One column of consecutive rows, as either `numbers` or `codes`.
struct ParquetValues {
  std::vector<double> numbers;  // [rows]; NaN for null

  // Each value is texts[code], written as in a CSV file. Equal values mostly
  // share a code. Code 0 is null, and its text is empty.
  std::vector<uint32_t> codes;
  std::vector<absl::string_view> texts;
  bool strings = false;  // the file stores the values as text
  // Of a list column, else empty: row r has codes [offsets[r], offsets[r + 1]).
  std::vector<uint32_t> offsets;
};

// Receives one ParquetValues per request, valid during the call.
using ParquetSink =
    std::function<absl::Status(size_t rows, std::span<const ParquetValues>)>;

// The parsed metadata of a file. Threads: any.
class ParquetFooter {
 public:
  virtual ~ParquetFooter() = default;

  virtual const std::vector<ParquetField>& fields() const = 0;
  // The number of rows in each row group.
  virtual const std::vector<uint64_t>& group_rows() const = 0;
  // The bytes that `field` of a row group takes in the file.
  virtual uint64_t ChunkBytes(size_t group, size_t field) const = 0;
  // Where those bytes begin. A damaged footer may give any value for either.
  virtual uint64_t ChunkOffset(size_t group, size_t field) const = 0;

  // Reads the requested columns of a row group, and no others.
  // Errors: DATA_LOSS; those of `input` and `sink`.
  virtual absl::Status Read(const ParquetInput& input, size_t group,
                            std::span<const ParquetRequest> requests,
                            const ParquetSink& sink) const = 0;
};

// The module's entry point. Errors: DATA_LOSS; those of `input`.
using ParquetEntry = void(const ParquetInput& input,
                          absl::StatusOr<std::unique_ptr<ParquetFooter>>* out);

}  // namespace paramo
