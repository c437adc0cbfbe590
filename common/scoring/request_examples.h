// Converts the inputs of a request to features, as the readers of files do.
#pragma once

#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/features/example.h"
#include "common/model/model_schema.h"
#include "common/scoring/infer_request.h"
#include "common/scoring/row_lookup.h"

namespace paramo::scoring {

// Returns the name of each field's input. LIBSVM has one input of whole lines.
std::vector<std::string> InputNames(const ExampleFormat& format);

using ExampleFeatures = std::vector<Feature>;

// Unscaled features, in the order of their fields.
struct RequestExamples {
  std::vector<ExampleFeatures> own;  // by example
  // The features of the inputs whose first dimension is 1, if another input has
  // another size. They belong to every example.
  ExampleFeatures shared;
  std::vector<bool> is_shared;  // by field
};

// Ignores unknown inputs, so that one request can suit versions with different
// columns. Calls `lookup` only if the reading of a cell depends on which keys
// have rows.
// Errors: INVALID_ARGUMENT, which names the column or the limit; those of
//         `lookup`.
absl::StatusOr<RequestExamples> ReadRequestExamples(const InferRequest& request,
                                                    const ModelSchema& schema,
                                                    const RowLookup& lookup);

}  // namespace paramo::scoring
