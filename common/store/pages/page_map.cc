#include "common/store/pages/page_map.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <utility>

namespace paramo {
namespace {

Descriptor OpenForRandomReads(const std::string& path) {
  Descriptor file(open(path.c_str(), O_RDONLY | O_CLOEXEC));
  if (file.valid()) posix_fadvise(file.get(), 0, 0, POSIX_FADV_RANDOM);
  return file;
}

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
  Descriptor opened = OpenForRandomReads(path);
  if (!opened.valid()) return nullptr;
  auto map = std::make_unique<PageMap>();
  map->path_ = path;
  auto blocks = ReadIndex(opened.get(), file);
  if (blocks) map->blocks_ = *std::move(blocks);
  map->Keep(std::move(opened), direct);
  return map;
}

int PageMap::Open(bool direct) {
  const Descriptor& file = direct ? direct_ : cached_;
  if (!file.valid()) Keep(OpenForRandomReads(path_), direct);
  return file.get();
}

void PageMap::Keep(Descriptor file, bool direct) {
  if (direct && file.valid()) {
    // Each direct read searches the file's cached pages, if it has any.
    posix_fadvise(file.get(), 0, 0, POSIX_FADV_DONTNEED);
    // If this fails, the same reads go through the page cache.
    fcntl(file.get(), F_SETFL, O_DIRECT);
  }
  (direct ? direct_ : cached_) = std::move(file);
}

}  // namespace paramo
