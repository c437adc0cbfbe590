#include "worker/step/stored/weights_file.h"

#include <algorithm>
#include <span>
#include <utility>

#include "common/base/check.h"
#include "common/base/status.h"
#include "common/tensor_file/tensor_writer.h"
#include "worker/data/phase_progress.h"

namespace paramo {
namespace {

// Makes `array` pass its bytes in pieces, with progress after each.
void WriteInPieces(OutputArray& array, PhaseProgress& progress,
                   uint64_t& written_bytes) {
  constexpr size_t kPieceBytes = size_t{8} << 20;
  array.produce = [&, whole = std::move(array.produce)](ByteSink sink) {
    return whole([&](const void* data, size_t bytes) -> absl::Status {
      for (size_t at = 0; at < bytes; at += kPieceBytes) {
        const size_t piece = std::min(kPieceBytes, bytes - at);
        PARAMO_RETURN_IF_ERROR(
            sink(static_cast<const char*>(data) + at, piece));
        written_bytes += piece;
        PARAMO_RETURN_IF_ERROR(progress.Advance(written_bytes >> 20));
      }
      return absl::OkStatus();
    });
  };
}

}  // namespace

absl::Status SaveWeights(const std::string& file, const Model& model,
                         ConstTensors weights) {
  const std::vector<TensorInfo>& tensors = model.tensors();
  PARAMO_CHECK(weights.size() == tensors.size());
  std::vector<OutputArray> arrays;
  for (size_t t = 0; t < tensors.size(); ++t) {
    arrays.push_back(
        OutputArray::Of(tensors[t].name, "F32", tensors[t].shape, weights[t]));
  }
  return WriteArrays(file, arrays);
}

absl::Status SaveRows(const std::string& file,
                      const std::vector<SparseTable>& tables, ConstRows rows,
                      const ModelSchema* schema) {
  std::vector<OutputArray> arrays;
  for (size_t t = 0; t < tables.size(); ++t) {
    const SparseTable& table = tables[t];
    const uint64_t count = table.keys.size();
    PARAMO_CHECK(rows[t].size() == count * table.dim);
    arrays.push_back(OutputArray::Of(table.name + "_keys", "U64", {count},
                                     std::span(table.keys)));
    arrays.push_back(OutputArray::Of(table.name + "_values", "F32",
                                     {count, table.dim}, rows[t]));
  }
  const std::string text = schema != nullptr ? EncodeSchema(*schema) : "";
  if (schema != nullptr) {
    arrays.push_back(
        OutputArray::Of(kSchemaArray, "U8", {text.size()}, std::span(text)));
  }
  return WriteArrays(file, arrays);
}

absl::Status SaveModelState(const std::string& file,
                            const std::vector<SparseTable>& tables,
                            const std::string& rule, ModelState state) {
  std::vector<OutputArray> arrays;
  const auto add = [&](std::string name, const char* type,
                       std::vector<uint64_t> shape, const auto& values) {
    arrays.push_back(OutputArray::Of(std::move(name), type, std::move(shape),
                                     std::span(values)));
  };
  for (size_t t = 0; t < tables.size(); ++t) {
    const std::string& name = tables[t].name;
    const TableState& rows = state.tables[t];
    const uint64_t count = rows.keys.size();
    add(name + "_keys", "U64", {count}, rows.keys);
    add(name + "_values", "F32", {count, tables[t].dim}, rows.values);
    if (!rows.last_uses.empty()) {
      add(name + "_last_use", "U64", {count}, rows.last_uses);
    }
    if (!state.schema || rows.slots.empty()) continue;
    add(name + "_slots", "F32", {count, rows.slots.size() / count}, rows.slots);
    if (std::ranges::any_of(rows.steps, [](uint64_t n) { return n > 0; })) {
      add(name + "_steps", "U64", {count}, rows.steps);
    }
  }
  std::string text;
  if (state.schema) {
    state.schema->rule = rule;
    text = EncodeSchema(*state.schema);
    add(kSchemaArray, "U8", {text.size()}, text);
  }
  if (!state.training_summary.empty()) {
    add(kTrainingSummaryArray, "U8", {state.training_summary.size()},
        state.training_summary);
  }
  PhaseProgress progress("writing the weights", "MiB");
  uint64_t written_bytes = 0;
  for (OutputArray& array : arrays) {
    WriteInPieces(array, progress, written_bytes);
  }
  PARAMO_RETURN_IF_ERROR(WriteArrays(file, arrays));
  progress.Finish();
  return absl::OkStatus();
}

}  // namespace paramo
