#include "worker/data/shares/share_layout.h"

#include <algorithm>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "worker/data/shares/partition.h"

namespace paramo {
namespace {

// These values decide the data order of unfinished jobs.
constexpr uint64_t kSharedBytesMin = uint64_t{1} << 20;
constexpr uint64_t kBlockBytesMin = uint64_t{64} << 10;
constexpr uint64_t kBlockBytesMax = uint64_t{4} << 20;
constexpr uint64_t kBlocksPerShare = 64;
constexpr double kImbalanceMax = 1.7;  // largest share over the mean
constexpr uint64_t kWholeFilesPerShareMin = 4;
constexpr double kWholeFilesImbalanceMax = 1.25;

uint64_t CountBytes(const std::vector<DataBlock>& blocks) {
  uint64_t bytes = 0;
  for (const DataBlock& block : blocks) bytes += block.bytes;
  return bytes;
}

// Each group of consecutive blocks is dealt in a shuffled order, so that files
// that alternate between two kinds do not sort themselves into shares.
// Returns the bytes of the largest share.
uint64_t Deal(const std::vector<DataBlock>& blocks, ShareLayout& layout) {
  const size_t workers = layout.shares.size();
  std::vector<uint64_t> bytes(workers);
  for (size_t first = 0; first < blocks.size(); first += workers) {
    const size_t group = std::min(workers, blocks.size() - first);
    for (const uint32_t i : EpochOrder(/*seed=*/0, first, group)) {
      const auto least = std::ranges::min_element(bytes);
      *least += blocks[first + i].bytes;
      layout.shares[least - bytes.begin()].push_back(layout.blocks.size() +
                                                     first + i);
    }
  }
  for (std::vector<size_t>& share : layout.shares) std::ranges::sort(share);
  layout.blocks.insert(layout.blocks.end(), blocks.begin(), blocks.end());
  return std::ranges::max(bytes);
}

void Describe(ShareLayout& layout) {
  uint64_t files = 0;
  uint64_t bytes = 0;
  for (const DataBlock& block : layout.blocks) {
    layout.fingerprint =
        Mix64(Mix64(layout.fingerprint + block.file_bytes) + block.begin);
    if (block.begin != 0) continue;
    ++files;
    bytes += block.file_bytes;
  }
  layout.description = absl::StrCat(files, files == 1 ? " file" : " files",
                                    " of ", bytes, " bytes");
}

// Returns a block for each file if the workers can share the files evenly
// without opening them, and otherwise nothing.
std::vector<DataBlock> TryWholeFiles(const std::vector<DataFile>& files,
                                     const ExampleFormat& format,
                                     size_t workers) {
  if (!format.parquet || format.has_first_layout ||
      files.size() < kWholeFilesPerShareMin * workers) {
    return {};
  }
  std::vector<DataBlock> blocks = ListWholeParquetFiles(files);
  ShareLayout trial;
  trial.shares.resize(workers);
  if (static_cast<double>(Deal(blocks, trial) * workers) >
      kWholeFilesImbalanceMax * static_cast<double>(CountBytes(blocks))) {
    return {};
  }
  return blocks;
}

absl::StatusOr<std::vector<DataBlock>> ListSharedTestBlocks(
    const DataPaths& paths, const ExampleFormat& format, size_t workers,
    uint64_t target) {
  PARAMO_ASSIGN_OR_RETURN(const auto files, FindDataFiles(paths.test_file));
  // Test files may be text whatever the format is.
  const bool is_parquet = std::ranges::all_of(files, [](const DataFile& file) {
    return file.path.ends_with(".parquet");
  });
  std::vector<DataBlock> blocks;
  if (is_parquet) blocks = TryWholeFiles(files, format, workers);
  if (blocks.empty()) return ListTestBlocks(paths.test_file, format, target);
  for (DataBlock& block : blocks) block.is_test = true;
  return blocks;
}

}  // namespace

absl::StatusOr<std::optional<ShareLayout>> DivideIntoShares(
    const DataPaths& paths, const ExampleFormat& format, size_t workers) {
  if (workers == 1) return std::nullopt;
  PARAMO_ASSIGN_OR_RETURN(const auto files, ListTrainingFiles(paths, format));
  std::vector<DataBlock> blocks = TryWholeFiles(files, format, workers);
  const bool has_whole_files = !blocks.empty();
  if (!has_whole_files) {
    PARAMO_ASSIGN_OR_RETURN(blocks,
                            DivideIntoBlocks(files, format, kBlockBytesMax));
  }
  const uint64_t bytes = CountBytes(blocks);
  if (bytes < kSharedBytesMin) return std::nullopt;
  const uint64_t target = std::clamp(bytes / workers / kBlocksPerShare,
                                     kBlockBytesMin, kBlockBytesMax);
  const auto is_small_file = [target](const DataBlock& block) {
    return block.begin == 0 && block.bytes <= target;
  };
  if (!has_whole_files && target != kBlockBytesMax &&
      !std::ranges::all_of(blocks, is_small_file)) {
    PARAMO_ASSIGN_OR_RETURN(blocks, DivideIntoBlocks(files, format, target));
  }
  ShareLayout layout;
  layout.shares.resize(workers);
  layout.train_blocks = blocks.size();
  if (static_cast<double>(Deal(blocks, layout) * workers) >
      kImbalanceMax * static_cast<double>(bytes)) {
    LogWarning(
        "every worker reads all data, since it cannot be divided evenly; to "
        "start faster, use uncompressed text, or at least %d files or Parquet "
        "row groups of similar size",
        workers);
    return std::nullopt;
  }
  if (!paths.test_file.empty()) {
    PARAMO_ASSIGN_OR_RETURN(
        blocks, ListSharedTestBlocks(paths, format, workers, target));
    PARAMO_RETURN_IF_ERROR(CheckFirstHeader(blocks, format));
    Deal(blocks, layout);
  }
  Describe(layout);
  return layout;
}

}  // namespace paramo
