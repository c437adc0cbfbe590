// The file is an uncompressed zip archive. FOLDER/data.pkl describes each
// tensor as a view of a storage, whose values are in FOLDER/data/KEY.
#include "common/tensor_file/torch_file.h"

#include <zip.h>

#include <algorithm>
#include <cstdint>
#include <cstring>
#include <functional>
#include <memory>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/tensor_file/pickle.h"

namespace paramo {
namespace {

struct TorchFloatType {
  absl::string_view name;  // of the storage's class, or else of the dtype
  size_t bytes;            // of one number
  size_t numbers;          // in one element
  uint64_t infinity;       // its bits; a larger magnitude is a NaN
  bool has_infinity = true;
};

constexpr TorchFloatType kTorchFloatTypes[] = {
    {"FloatStorage", 4, 1, 0x7f800000},
    {"DoubleStorage", 8, 1, 0x7ff0000000000000},
    {"HalfStorage", 2, 1, 0x7c00},
    {"BFloat16Storage", 2, 1, 0x7f80},
    {"ComplexFloatStorage", 4, 2, 0x7f800000},
    {"ComplexDoubleStorage", 8, 2, 0x7ff0000000000000},
    {"complex32", 2, 2, 0x7c00},
    {"float8_e5m2", 1, 1, 0x7c},
    {"float8_e4m3fn", 1, 1, 0x7f, /*has_infinity=*/false}};

// The elements of a storage that belong to a tensor.
struct TorchView {
  uint64_t offset = 0;
  // Stride and size of each axis that has several elements, by falling stride.
  std::vector<std::pair<uint64_t, uint64_t>> axes;

  // The distance of the last element from the first.
  uint64_t Reach() const {
    uint64_t reach = 0;
    for (const auto& [stride, size] : axes) reach += stride * (size - 1);
    return reach;
  }

  bool Contains(uint64_t distance) const {
    for (const auto& [stride, size] : axes) {
      distance -= stride * std::min(distance / stride, size - 1);
    }
    return distance == 0;
  }
};

// `values` reaches from the view's first element to its last.
template <typename Bits>
Finiteness ScanTorchValues(absl::string_view values, const TorchFloatType& type,
                           const TorchView& view) {
  constexpr uint64_t kMagnitude = ~uint64_t{0} >> (65 - 8 * sizeof(Bits));
  Finiteness worst = Finiteness::kFinite;
  for (size_t i = 0; i < values.size() / sizeof(Bits); ++i) {
    Bits bits = 0;
    std::memcpy(&bits, values.data() + i * sizeof bits, sizeof bits);
    const uint64_t magnitude = bits & kMagnitude;
    if (magnitude < type.infinity) continue;
    const bool is_nan = magnitude > type.infinity || !type.has_infinity;
    if (!is_nan && worst == Finiteness::kInfinite) continue;
    if (!view.Contains(i / type.numbers)) continue;
    if (is_nan) return Finiteness::kNan;
    worst = Finiteness::kInfinite;
  }
  return worst;
}

class TorchFileScanner {
 public:
  explicit TorchFileScanner(absl::string_view file) : file_(file) {}

  absl::StatusOr<std::map<std::string, Finiteness>> Run() {
    PARAMO_RETURN_IF_ERROR(OpenArchive());
    PARAMO_ASSIGN_OR_RETURN(const std::string text, ReadMember("data.pkl"));
    PARAMO_ASSIGN_OR_RETURN(pickle_, ParsePickle(text));
    is_scanned_.resize(pickle_.nodes.size());
    std::map<std::string, Finiteness> found;
    const PickleNode& root = pickle_.nodes[pickle_.root];
    if (root.is_call) {
      PARAMO_ASSIGN_OR_RETURN(found[""], ScanBelow(pickle_.root));
      return found;
    }
    for (size_t i = 0; i + 1 < root.items.size(); i += 2) {
      const std::string name(pickle_.Item(root, i).text);
      PARAMO_ASSIGN_OR_RETURN(found[name], ScanBelow(root.items[i + 1]));
    }
    return found;
  }

 private:
  absl::Status OpenArchive() {
    zip_error_t error;
    zip_error_init(&error);
    if (zip_source_t* source =
            zip_source_buffer_create(file_.data(), file_.size(), 0, &error)) {
      archive_.reset(zip_open_from_source(source, ZIP_RDONLY, &error));
      if (archive_ == nullptr) zip_source_free(source);
    }
    zip_error_fini(&error);
    const char* first = archive_ ? zip_get_name(archive_.get(), 0, 0) : nullptr;
    if (first == nullptr) {
      return absl::DataLossError("it is not a file of torch.save");
    }
    folder_.assign(first, std::strcspn(first, "/"));
    return absl::OkStatus();
  }

  absl::StatusOr<std::string> ReadMember(absl::string_view name) {
    const std::string path = absl::StrCat(folder_, "/", name);
    const std::unique_ptr<zip_file_t, int (*)(zip_file_t*)> member(
        zip_fopen(archive_.get(), path.c_str(), 0), zip_fclose);
    zip_stat_t info;
    if (member && zip_stat(archive_.get(), path.c_str(), 0, &info) == 0 &&
        info.size <= file_.size()) {
      std::string bytes(info.size, '\0');
      if (zip_fread(member.get(), bytes.data(), bytes.size()) ==
          static_cast<int64_t>(bytes.size())) {
        return bytes;
      }
    }
    return absl::DataLossError("a part of the archive is missing or damaged");
  }

  // A sparse tensor consists of several plain ones.
  absl::StatusOr<Finiteness> ScanBelow(size_t start) {
    Finiteness worst = Finiteness::kFinite;
    for (std::vector<size_t> open = {start}; !open.empty();) {
      const size_t index = open.back();
      open.pop_back();
      if (is_scanned_[index]) continue;
      is_scanned_[index] = true;
      const PickleNode& node = pickle_.nodes[index];
      open.insert(open.end(), node.items.begin(), node.items.end());
      if (!node.is_call) continue;
      PARAMO_ASSIGN_OR_RETURN(const Finiteness own, ScanCall(node));
      worst = std::max(worst, own);
    }
    return worst;
  }

  // The arguments are the storage, offset, sizes, strides, requires_grad, hooks
  // and, in v3, the dtype. A storage is ("storage", class, key, ...).
  absl::StatusOr<Finiteness> ScanCall(const PickleNode& call) {
    const absl::string_view function = pickle_.Item(call, 0).text;
    const PickleNode& arguments = pickle_.Item(call, 1);
    const PickleNode& storage = pickle_.Item(arguments, 0);
    absl::string_view name;
    if (function == "_rebuild_tensor_v2") name = pickle_.Item(storage, 1).text;
    if (function == "_rebuild_tensor_v3") {
      name = pickle_.Item(arguments, 6).text;
    }
    for (const TorchFloatType& type : kTorchFloatTypes) {
      if (type.name == name) return ScanTensor(arguments, type);
    }
    return Finiteness::kFinite;
  }

  absl::StatusOr<Finiteness> ScanTensor(const PickleNode& arguments,
                                        const TorchFloatType& type) {
    TorchView view;
    view.offset = pickle_.Item(arguments, 1).number;
    const PickleNode& sizes = pickle_.Item(arguments, 2);
    for (size_t i = 0; i < sizes.items.size(); ++i) {
      const uint64_t size = pickle_.Item(sizes, i).number;
      const uint64_t stride =
          pickle_.Item(pickle_.Item(arguments, 3), i).number;
      if (size == 0) return Finiteness::kFinite;
      if (size > 1 && stride > 0) view.axes.emplace_back(stride, size);
    }
    std::sort(view.axes.begin(), view.axes.end(), std::greater<>());
    const std::string member =
        absl::StrCat("data/", pickle_.Item(pickle_.Item(arguments, 0), 2).text);
    if (member != storage_member_) {
      PARAMO_ASSIGN_OR_RETURN(storage_, ReadMember(member));
      storage_member_ = member;
    }
    const size_t element_bytes = type.bytes * type.numbers;
    const uint64_t elements = storage_.size() / element_bytes;
    if (view.offset >= elements || view.Reach() >= elements - view.offset) {
      return absl::DataLossError("a tensor exceeds its storage");
    }
    const absl::string_view values = absl::string_view(storage_).substr(
        view.offset * element_bytes, (view.Reach() + 1) * element_bytes);
    if (type.bytes == 1) return ScanTorchValues<uint8_t>(values, type, view);
    if (type.bytes == 2) return ScanTorchValues<uint16_t>(values, type, view);
    if (type.bytes == 4) return ScanTorchValues<uint32_t>(values, type, view);
    return ScanTorchValues<uint64_t>(values, type, view);
  }

  const absl::string_view file_;
  std::unique_ptr<zip_t, void (*)(zip_t*)> archive_{nullptr, zip_discard};
  std::string folder_;
  Pickle pickle_;
  std::vector<bool> is_scanned_;  // by node
  // The storage that was read last, since neighbouring tensors may share it.
  std::string storage_member_;
  std::string storage_;
};

}  // namespace

absl::StatusOr<std::map<std::string, Finiteness>> ScanTorchFile(
    absl::string_view file) {
  return TorchFileScanner(file).Run();
}

}  // namespace paramo
