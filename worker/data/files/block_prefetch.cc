#include "worker/data/files/block_prefetch.h"

#include <algorithm>
#include <deque>
#include <map>
#include <span>
#include <utility>

#include "worker/data/files/s3_reader.h"

namespace paramo {
namespace {

// One connection transfers this in about 10 ms, which is less than the latency
// of another request.
constexpr uint64_t kGapBytesMax = uint64_t{512} << 10;

std::vector<FileRange> JoinRanges(std::vector<FileRange> ranges) {
  std::ranges::sort(ranges, {}, &FileRange::begin);
  std::vector<FileRange> joined;
  for (const FileRange& range : ranges) {
    if (range.begin >= range.end) continue;
    if (joined.empty() || range.begin > joined.back().end + kGapBytesMax) {
      joined.push_back(range);
    } else {
      joined.back().end = std::max(joined.back().end, range.end);
    }
  }
  return joined;
}

std::vector<const DataBlock*> AddressesOf(
    const std::vector<DataBlock>& blocks) {
  std::vector<const DataBlock*> addresses;
  addresses.reserve(blocks.size());
  for (const DataBlock& block : blocks) addresses.push_back(&block);
  return addresses;
}

}  // namespace

std::vector<FileRange> PlanRequests(std::vector<FileRange> chunks,
                                    FileRange first) {
  std::vector<FileRange> requests = JoinRanges(chunks);
  if (first.begin == first.end) return requests;
  // Only within one request may a reader go backward.
  chunks.push_back(first);
  std::vector<FileRange> all = JoinRanges(std::move(chunks));
  if (all.size() == 1 &&
      all[0].end - all[0].begin <= S3Reader::kRequestBytesMax) {
    return all;
  }
  requests.insert(requests.begin(), first);
  return requests;
}

BlockPrefetch::BlockPrefetch(std::span<const DataBlock* const> blocks) {
  std::map<std::shared_ptr<S3Reader>, std::deque<ObjectRange>> expected;
  for (const DataBlock* block : blocks) {
    for (const auto [begin, end] : block->requests) {
      expected[block->s3].push_back(
          {block->path, block->file_bytes, begin, end});
    }
  }
  for (auto& [reader, ranges] : expected) {
    reader->Expect(std::move(ranges));
    readers_.push_back(reader);
  }
}

BlockPrefetch::BlockPrefetch(const std::vector<DataBlock>& blocks)
    : BlockPrefetch(std::span<const DataBlock* const>(AddressesOf(blocks))) {}

BlockPrefetch::~BlockPrefetch() {
  for (const auto& reader : readers_) reader->Expect({});
}

}  // namespace paramo
