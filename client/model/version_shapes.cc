#include "client/model/version_shapes.h"

#include <map>
#include <optional>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/model/saved_model.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo::model {
namespace {

constexpr size_t kShapeChangesMax = 20;

using ShapeTexts = std::map<std::string, std::string>;  // by entry

ShapeTexts ShapesOf(const ModelInfo& model) {
  const auto append = [](std::string* out, std::optional<uint64_t> extent) {
    out->append(extent ? absl::StrCat(*extent) : "any");
  };
  ShapeTexts shapes;
  for (const ModelEntry& entry : model.entries) {
    if (entry.unused) continue;
    shapes[entry.name] =
        entry.shape
            ? absl::StrCat("[", absl::StrJoin(*entry.shape, ", ", append), "]")
            : "unknown";
  }
  return shapes;
}

absl::StatusOr<ShapeTexts> ReadShapes(const versions::Registry& registry,
                                      const std::string& model,
                                      const versions::Version& version) {
  PARAMO_ASSIGN_OR_RETURN(const auto snapshot, registry.LoadManifest(version));
  PARAMO_ASSIGN_OR_RETURN(const SavedModel saved,
                          ReadSavedModel(registry.store(), snapshot, model));
  return ShapesOf(saved.model.info);
}

}  // namespace

uint64_t HashShapes(const ModelInfo& model) {
  const std::string text =
      absl::StrJoin(ShapesOf(model), "\n", absl::PairFormatter(" "));
  return HashBytes64(text.data(), text.size());
}

std::vector<std::string> CompareShapes(const versions::Registry& registry,
                                       const std::string& model,
                                       const versions::Version& before,
                                       const versions::Version& after) {
  if (before.shapes_hash && before.shapes_hash == after.shapes_hash) return {};
  auto old_shapes = ReadShapes(registry, model, before);
  auto new_shapes =
      old_shapes.ok() ? ReadShapes(registry, model, after) : old_shapes;
  if (!new_shapes.ok()) {
    return {absl::StrCat(
        "the shapes of versions ", before.number, " and ", after.number,
        " were not compared: ", new_shapes.status().message())};
  }
  for (const auto& entry : *old_shapes) {
    new_shapes->emplace(entry.first, "absent");
  }
  std::vector<std::string> changes;
  for (const auto& [name, shape] : *new_shapes) {
    const std::string& old = old_shapes->emplace(name, "absent").first->second;
    if (old == shape) continue;
    changes.push_back(absl::StrCat(
        "the shape of ", Printable(name), " is ", shape, " in version ",
        after.number, ", but ", old, " in version ", before.number));
  }
  if (const size_t count = changes.size(); count > kShapeChangesMax) {
    changes.resize(kShapeChangesMax);
    changes.push_back(
        absl::StrCat(count - kShapeChangesMax, " more shapes differ"));
  }
  return changes;
}

}  // namespace paramo::model
