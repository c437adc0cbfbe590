#include "common/store/pages/page_reader.h"

#include <unistd.h>

#include <algorithm>
#include <span>

#include <rocksdb/iterator.h>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/status.h"
#include "common/store/pages/page_map.h"
#include "common/store/pages/page_store_internal.h"
#include "common/store/rocks_internal.h"

namespace paramo {
namespace {

// What a page takes in its file, assuming that small gaps are padded.
size_t FileBytesOf(size_t page_bytes) {
  const size_t framed = page_bytes + kPageFramingBytes;
  const size_t padded = RoundUpToDiskBlock(framed);
  return padded - framed <= kDiskBlockBytes / 5 ? padded : framed;
}

absl::Status PageError(const rocksdb::Status& status, uint64_t file,
                       uint32_t page) {
  const std::string name = absl::StrCat("page ", page, " of row file ", file);
  if (status.ok() || status.IsNotFound()) {
    return absl::DataLossError(absl::StrCat(name, " is missing"));
  }
  return {FromRocks(status, name).code(),
          absl::StrCat("reading ", name, ": ", status.ToString())};
}

}  // namespace

RocksPageReader::RocksPageReader(const PageStore& store, PageRange range,
                                 size_t buffer_bytes)
    : store_(store),
      file_(range.first.file_id),
      buffer_bytes_(buffer_bytes),
      end_page_(range.first.page + range.count),
      page_(range.first.page) {}

absl::StatusOr<absl::string_view> RocksPageReader::Next() {
  if (next_ == ends_.size()) PARAMO_RETURN_IF_ERROR(Refill());
  const size_t begin = next_ == 0 ? 0 : ends_[next_ - 1];
  return absl::string_view(buffer_).substr(begin, ends_[next_++] - begin);
}

// Copies the pages that one read of the disk brings. An error behind the first
// page waits until that page is asked for.
absl::Status RocksPageReader::Refill() {
  buffer_.clear();
  buffer_.reserve(buffer_bytes_);
  ends_.clear();
  next_ = 0;
  const PageKey end(file_, UINT32_MAX);
  const rocksdb::Slice bound = end.slice();
  rocksdb::ReadOptions read;
  read.readahead_size = buffer_bytes_;
  read.iterate_upper_bound = &bound;
  const std::unique_ptr<rocksdb::Iterator> pages(
      store_.impl_->db->NewIterator(read, store_.impl_->pages_cf));
  size_t read_bytes = 0;
  for (pages->Seek(PageKey(file_, page_).slice());
       pages->Valid() && pages->key() == PageKey(file_, page_).slice();
       pages->Next()) {
    const rocksdb::Slice page = pages->value();
    buffer_.append(page.data(), page.size());
    ends_.push_back(buffer_.size());
    const size_t file_bytes = FileBytesOf(page.size());
    read_bytes += file_bytes;
    if (++page_ == end_page_ || read_bytes + file_bytes > buffer_bytes_) break;
  }
  return ends_.empty() ? PageError(pages->status(), file_, page_)
                       : absl::OkStatus();
}

PageReader::PageReader(const PageStore& store, PageRange range,
                       size_t buffer_bytes)
    : store_(store),
      buffer_bytes_(buffer_bytes),
      left_(range),
      file_(store.fetcher().Open(range.first.file, PageFetcher::Use::kScan)) {}

void PageReader::StartTogether(const PageStore& store,
                               std::span<PageReader* const> readers) {
  std::vector<PageReader*> started;
  std::vector<FileRead> reads;
  for (PageReader* reader : readers) {
    if (!reader->file_.direct) continue;
    const auto block = reader->file_.map->Find(reader->left_.first.page);
    if (!block) continue;
    started.push_back(reader);
    reads.push_back(reader->PlanRefill(*block));
  }
  if (reads.empty()) return;
  store.fetcher().ReadDirectly(std::span(reads));
  for (size_t i = 0; i < reads.size(); ++i) {
    started[i]->read_ = {reads[i].buffer.data(), reads[i].bytes_read};
  }
}

absl::StatusOr<absl::string_view> PageReader::Next() {
  if (!rocks_) {
    if (const auto page = TryNext()) return *page;
    buffer_.reset();
    rocks_.emplace(store_, left_, buffer_bytes_);
  }
  return rocks_->Next();
}

std::optional<absl::string_view> PageReader::TryNext() {
  if (file_.map == nullptr) return std::nullopt;
  const auto range = file_.map->Find(left_.first.page);
  const auto block = range ? sst::VerifyBlock(Read(*range)) : std::nullopt;
  if (!block) return std::nullopt;
  const auto page =
      sst::FindPage(*block, left_.first.file_id, left_.first.page);
  if (!page) return std::nullopt;
  ++left_.first.page;
  --left_.count;
  return page;
}

// The result is short after an error.
absl::string_view PageReader::Read(sst::BlockRange block) {
  const uint64_t begin = block.offset;
  if (begin < offset_ || begin + block.bytes > offset_ + read_.size()) {
    const FileRead read = PlanRefill(block);
    const ssize_t count = pread(read.fd, read.buffer.data(), read.buffer.size(),
                                static_cast<off_t>(read.offset));
    read_ = {buffer_.get(), static_cast<size_t>(std::max<ssize_t>(count, 0))};
  }
  return absl::ClippedSubstr(read_, begin - offset_, block.bytes);
}

// The read covers `block`, and as many of the range's further blocks as fit.
FileRead PageReader::PlanRefill(sst::BlockRange block) {
  const auto end_of = [](sst::BlockRange range) {
    return uint64_t{range.offset} + range.bytes;
  };
  const sst::BlockRange last =
      file_.map->Find(left_.first.page + left_.count - 1).value_or(block);
  const uint64_t unit = file_.direct ? kDiskBlockBytes : 1;
  offset_ = uint64_t{block.offset} / unit * unit;
  const uint64_t end =
      std::max(end_of(block), std::min(end_of(last), offset_ + buffer_bytes_));
  const size_t bytes = (end - offset_ + unit - 1) / unit * unit;
  if (bytes > capacity_) {
    capacity_ = RoundUpToDiskBlock(bytes);
    buffer_.reset(
        static_cast<char*>(std::aligned_alloc(kDiskBlockBytes, capacity_)));
    PARAMO_CHECK(buffer_ != nullptr);
  }
  return {.fd = file_.fd, .offset = offset_, .buffer = {buffer_.get(), bytes}};
}

}  // namespace paramo
