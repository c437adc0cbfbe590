// One entry for each value of a job file's `model.kind`.
#pragma once

#include <algorithm>
#include <span>
#include <string>
#include <vector>

#include "absl/strings/string_view.h"
#include "common/model/sparse_tables.h"

namespace paramo {

struct FeatureModelOptions;

// What a model learns from.
enum class ModelInput { kImages, kGraph, kFeatures };

struct ModelKind {
  const char* name = "";
  ModelInput input = ModelInput::kFeatures;
  // The keys of the job file's `model` map that give the model's size.
  std::span<const absl::string_view> options = {};
  bool has_embeddings = false;  // sparse rows of several values
  bool has_layers = false;      // dense layers
  // Set for ModelInput::kFeatures. The data decides the tables of other kinds.
  std::vector<SparseTable> (*tables)(const FeatureModelOptions&) = nullptr;

  bool HasOption(absl::string_view key) const {
    return std::ranges::contains(options, key);
  }
};

extern const ModelKind kLogistic;
extern const ModelKind kDeepFm;

// Returns null for an unknown name.
const ModelKind* FindModelKind(absl::string_view name);

std::vector<std::string> ListModelKinds(ModelInput input);

}  // namespace paramo
