#include "common/scoring/request_examples.h"

#include <algorithm>

#include "absl/container/flat_hash_map.h"
#include "absl/strings/ascii.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/status.h"
#include "common/model/unseen_values.h"
#include "common/scoring/cell_reader.h"
#include "common/scoring/known_rows.h"
#include "common/scoring/limits.h"
#include "common/text/unicode.h"

namespace paramo::scoring {
namespace {

std::string FoldName(absl::string_view name) {
  return absl::AsciiStrToLower(StripPadding(NormalizeText(name)));
}

// Returns the input of each field, or null for a column that may be absent. As
// in a file, an exact name is preferred to a name that differs in case.
absl::StatusOr<std::vector<const InferInput*>> LocateInputs(
    const InferRequest& request, const ExampleFormat& format) {
  absl::flat_hash_map<std::string, std::vector<const InferInput*>> by_name;
  for (const InferInput& input : request.inputs) {
    by_name[FoldName(input.name)].push_back(&input);
  }
  std::vector<const InferInput*> inputs;
  std::vector<std::string> absent;
  for (const std::string& name : InputNames(format)) {
    std::vector<const InferInput*> matches = by_name[FoldName(name)];
    if (matches.empty()) {
      absent.push_back(Quoted(name));
      matches.push_back(nullptr);
    } else if (matches.size() > 1) {
      std::erase_if(matches, [&](auto* input) { return input->name != name; });
    }
    if (matches.size() != 1) {
      return absl::InvalidArgumentError(
          "the request has more than one input for column " + Quoted(name));
    }
    inputs.push_back(matches[0]);
  }
  const bool has_some = absent.size() < inputs.size();
  if (absent.empty() || (format.absent_is_missing && has_some)) return inputs;
  return absl::InvalidArgumentError(absl::StrCat(
      "the request has no input for column", absent.size() > 1 ? "s " : " ",
      Readable(absl::StrJoin(absent, ", "), 1000)));
}

// Checks the shapes, and returns the first dimension that is not 1, or else 1.
absl::StatusOr<size_t> CountExamples(
    const std::vector<const InferInput*>& inputs, const ExampleFormat& format) {
  const InferInput* first = nullptr;
  size_t count = 1;
  for (size_t field = 0; field < inputs.size(); ++field) {
    if (inputs[field] == nullptr) continue;
    const std::string& name = inputs[field]->name;
    const std::vector<size_t>& shape = inputs[field]->shape;
    const bool takes_lists =
        field + format.multi_valued.size() >= inputs.size();
    if (shape.size() != 1 &&
        (shape.size() != 2 || (shape[1] != 1 && !takes_lists))) {
      return absl::InvalidArgumentError(
          absl::StrCat("input ", Quoted(name), " has the shape [",
                       Readable(absl::StrJoin(shape, ", "), 60),
                       "]; expected [examples] or ",
                       takes_lists ? "[examples, items]" : "[examples, 1]"));
    }
    if (shape[0] == 1) continue;
    if (first == nullptr) first = inputs[field];
    count = first->shape[0];
    if (shape[0] == count) continue;
    return absl::InvalidArgumentError(absl::StrCat(
        "input ", Quoted(name), " has ", shape[0], " examples, but input ",
        Quoted(first->name), " has ", count,
        "; send a value for each example, or one value for all"));
  }
  if (count <= kExamplesMax) return count;
  return absl::InvalidArgumentError(absl::StrCat(
      "the request has ", count, " examples; the limit is ", kExamplesMax));
}

absl::StatusOr<RequestExamples> ReadCells(
    const std::vector<const InferInput*>& inputs, size_t count,
    const ModelSchema& schema, KnownRows& rows) {
  RequestExamples examples;
  std::vector<uint32_t> own_fields;
  std::vector<uint32_t> shared_fields;
  for (uint32_t field = 0; field < inputs.size(); ++field) {
    const bool is_shared =
        inputs[field] != nullptr && inputs[field]->shape[0] != count;
    examples.is_shared.push_back(is_shared);
    (is_shared ? shared_fields : own_fields).push_back(field);
  }
  const size_t cells = count * own_fields.size() + shared_fields.size();
  if (cells > kValuesMax) return TooManyCells();
  CellReader reader(schema, rows, kValuesMax - cells);
  const auto read_row = [&](const std::vector<uint32_t>& fields, size_t row,
                            ExampleFeatures& out) {
    out.reserve(fields.size());
    for (const uint32_t field : fields) {
      const absl::Status read = reader.Read(field, inputs[field], row, out);
      if (read.ok()) continue;
      const std::string name = Quoted(InputNames(schema.format)[field]);
      return Annotate(read, absl::StrCat("column ", name, ", example ", row));
    }
    return absl::OkStatus();
  };
  PARAMO_RETURN_IF_ERROR(read_row(shared_fields, 0, examples.shared));
  examples.own.resize(count);
  for (size_t e = 0; e < count; ++e) {
    PARAMO_RETURN_IF_ERROR(read_row(own_fields, e, examples.own[e]));
  }
  return examples;
}

}  // namespace

std::vector<std::string> InputNames(const ExampleFormat& format) {
  if (format.csv()) return FieldNames(format);
  return {"features"};
}

absl::StatusOr<RequestExamples> ReadRequestExamples(const InferRequest& request,
                                                    const ModelSchema& schema,
                                                    const RowLookup& lookup) {
  const ExampleFormat& format = schema.format;
  PARAMO_ASSIGN_OR_RETURN(const auto inputs, LocateInputs(request, format));
  PARAMO_ASSIGN_OR_RETURN(const size_t count, CountExamples(inputs, format));
  KnownRows rows;
  auto examples = ReadCells(inputs, count, schema, rows);
  if (!examples.ok() || !rows.has_questions()) return examples;
  PARAMO_RETURN_IF_ERROR(
      rows.Fetch(lookup, schema.model.StoredTables()[kWeightTable].name));
  return ReadCells(inputs, count, schema, rows);
}

}  // namespace paramo::scoring
