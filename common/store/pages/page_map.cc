#include "common/store/pages/page_map.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <utility>

namespace paramo {
namespace {

// The result is short after an error.
std::string ReadAt(int fd, off_t offset, size_t count) {
  std::string bytes(count, '\0');
  bytes.resize(std::max<ssize_t>(0, pread(fd, bytes.data(), count, offset)));
  return bytes;
}

std::optional<std::vector<sst::BlockRange>> ReadIndex(int fd, uint64_t file) {
  const off_t footer = lseek(fd, -off_t{sst::kFooterBytes}, SEEK_END);
  const auto range = sst::ParseFooter(ReadAt(fd, footer, sst::kFooterBytes));
  if (!range) return std::nullopt;
  const std::string bytes = ReadAt(fd, range->offset, range->bytes);
  const auto block = sst::VerifyBlock(bytes);
  return block ? sst::ParseIndex(*block, file) : std::nullopt;
}

}  // namespace

std::unique_ptr<PageMap> PageMap::TryOpen(const std::string& path,
                                          uint64_t file, bool direct) {
  auto map = std::make_unique<PageMap>();
  map->fd_ = Descriptor(open(path.c_str(), O_RDONLY | O_CLOEXEC));
  if (!map->fd_.valid()) return nullptr;
  posix_fadvise(map->fd(), 0, 0, POSIX_FADV_RANDOM);
  auto blocks = ReadIndex(map->fd(), file);
  if (blocks) map->blocks_ = *std::move(blocks);
  if (!direct) return map;
  // Each direct read searches the file's cached pages, if it has any.
  posix_fadvise(map->fd(), 0, 0, POSIX_FADV_DONTNEED);
  // If this fails, the same reads go through the page cache.
  fcntl(map->fd(), F_SETFL, O_DIRECT);
  return map;
}

}  // namespace paramo
