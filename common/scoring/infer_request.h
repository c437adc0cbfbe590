// Parses an inference request of the Open Inference Protocol over HTTP, with
// Triton's extension for binary tensor data.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <variant>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/features/cell_literals.h"

namespace paramo::scoring {

inline constexpr char kOutputName[] = "score";
// Gives the bytes of JSON in a body that ends with binary data.
inline constexpr char kJsonLengthHeader[] = "Inference-Header-Content-Length";

// An element of a tensor. The first alternative stands for JSON's null.
using Element = Literal;

struct InferInput {
  std::string name;
  std::vector<size_t> shape;
  std::vector<Element> elements;  // row-major, as many as `shape` says
  bool is_half = false;           // the datatype is FP16
  bool holds_json = false;        // each string is JSON: content type pd_json
};

struct InferRequest {
  std::optional<std::string> id;
  std::vector<InferInput> inputs;
  bool wants_binary_output = false;
};

// `json_length` is the value of kJsonLengthHeader, or empty without the header.
// Errors: INVALID_ARGUMENT, which names the input or the limit.
absl::StatusOr<InferRequest> ParseInferRequest(absl::string_view body,
                                               absl::string_view json_length);

}  // namespace paramo::scoring
