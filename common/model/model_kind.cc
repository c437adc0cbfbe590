#include "common/model/model_kind.h"

#include <array>
#include <cmath>
#include <numeric>

#include "common/model/dense_layers.h"
#include "common/model/feature_model.h"
#include "common/model/joined_rows.h"

namespace paramo {
namespace {

constexpr float kEmbeddingWidth = 0.05f;

constexpr std::array<absl::string_view, 1> kLayerOptions = {"layers"};
constexpr std::array<absl::string_view, 2> kLinkOptions = {"dim", "negatives"};
constexpr std::array<absl::string_view, 2> kDeepFmOptions = {"dim", "hidden"};

std::vector<SparseTable> LogisticTables(const FeatureModelOptions&) {
  return {{"weight", 1, 0, {}}, {"bias", 1, 0, {0}, /*dense=*/true}};
}

std::vector<SparseTable> DeepFmTables(const FeatureModelOptions& options) {
  std::vector<SparseTable> tables = LogisticTables(options);
  tables.push_back({"embedding", options.dim, kEmbeddingWidth, {}});
  for (const TensorInfo& tensor : LayerTensors(options.Layers())) {
    SparseTable& table = tables.emplace_back();
    table.name = tensor.name;
    table.dim = tensor.shape.back();
    table.dense = true;
    table.keys.resize(tensor.elements() / table.dim);
    std::iota(table.keys.begin(), table.keys.end(), 0);
    if (tensor.init == TensorInfo::Init::kXavier) {
      table.uniform = std::sqrt(6.0 / (tensor.fan_in + tensor.fan_out));
    }
  }
  return tables;
}

constexpr ModelKind kMlp = {.name = "mlp",
                            .input = ModelInput::kImages,
                            .options = kLayerOptions,
                            .has_layers = true};

constexpr ModelKind kSoftmax = {.name = "softmax",
                                .input = ModelInput::kImages,
                                .options = kLayerOptions,
                                .has_layers = true};

constexpr ModelKind kLink = {.name = "link",
                             .input = ModelInput::kGraph,
                             .options = kLinkOptions,
                             .has_embeddings = true};

constexpr std::array kModelKinds = {&kMlp, &kSoftmax, &kLink, &kLogistic,
                                    &kDeepFm};

}  // namespace

constinit const ModelKind kLogistic = {.name = "logistic",
                                       .input = ModelInput::kFeatures,
                                       .tables = LogisticTables};

constinit const ModelKind kDeepFm = {.name = "deepfm",
                                     .input = ModelInput::kFeatures,
                                     .options = kDeepFmOptions,
                                     .has_embeddings = true,
                                     .has_layers = true,
                                     .tables = DeepFmTables};

std::vector<SparseTable> FeatureModelOptions::StoredTables() const {
  return is_joined ? JoinTables(Tables()) : Tables();
}

const ModelKind* FindModelKind(absl::string_view name) {
  for (const ModelKind* kind : kModelKinds) {
    if (name == kind->name) return kind;
  }
  return nullptr;
}

std::vector<std::string> ListModelKinds(ModelInput input) {
  std::vector<std::string> names;
  for (const ModelKind* kind : kModelKinds) {
    if (kind->input == input) names.emplace_back(kind->name);
  }
  return names;
}

}  // namespace paramo
