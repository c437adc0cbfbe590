#include "common/store/runs/run_reader.h"

#include <algorithm>
#include <span>
#include <utility>

#include "common/base/status.h"
#include "common/store/pages/page_reader.h"
#include "common/store/runs/record.h"

namespace paramo {
namespace {

// The read buffers of all runs of a cursor, and of one run.
constexpr size_t kCursorBufferBytes = size_t{4} << 20;
constexpr size_t kRunBufferBytesMax = size_t{1} << 20;

}  // namespace

struct RunCursor::Source {
  Run run;
  std::unique_ptr<PageReader> reader;  // null at the end of the run
  uint32_t pages_read = 0;             // including those that were skipped
  uint64_t records_read = 0;
  Key last_key = 0;
  PageView page;
  size_t next = 0;  // in page
};

RunCursor::RunCursor(const PageStore& pages, std::span<const Run> runs,
                     Key from, OnPage on_page)
    : pages_(pages),
      from_(from),
      on_page_(std::move(on_page)),
      sources_(runs.size()) {
  for (size_t i = 0; i < runs.size(); ++i) sources_[i].run = runs[i];
}

RunCursor::~RunCursor() = default;

// Among equal keys, the newest run comes first.
bool RunCursor::IsAfter(const Head& a, const Head& b) {
  return a.key != b.key ? a.key > b.key : a.source < b.source;
}

absl::StatusOr<absl::string_view> RunCursor::Next() {
  PARAMO_RETURN_IF_ERROR(std::exchange(started_, true) ? SkipKey() : Start());
  if (heap_.empty()) return absl::string_view();
  const Source& source = sources_[heap_.front().source];
  return source.page[source.next];
}

absl::Status RunCursor::Start() {
  std::vector<PageReader*> readers;
  readers.reserve(sources_.size());
  for (Source& source : sources_) {
    const RunExtent& extent = source.run.extent;
    if (from_ > 0) {
      source.pages_read = std::max<size_t>(source.run.PagesUpTo(from_), 1) - 1;
    }
    // Enough for the padding, so that a small run takes one read.
    const size_t run_bytes = extent.bytes / 4 * 5 + kDiskBlockBytes;
    // A large table has hundreds of runs, which must not get tiny reads.
    const size_t share_bytes =
        std::max(kCursorBufferBytes / sources_.size(),
                 std::min(run_bytes / 512, kRunBufferBytesMax / 8));
    const size_t buffer_bytes = std::min(
        {share_bytes, kRunBufferBytesMax, extent.pages > 1 ? run_bytes : 0});
    const PageRange range = {.first = {source.run.file.get(), extent.file,
                                       extent.first_page + source.pages_read},
                             .count = extent.pages - source.pages_read};
    source.reader = std::make_unique<PageReader>(pages_, range, buffer_bytes);
    readers.push_back(source.reader.get());
  }
  PageReader::StartTogether(pages_, readers);
  for (size_t i = 0; i < sources_.size(); ++i) {
    Source& source = sources_[i];
    PARAMO_RETURN_IF_ERROR(ReadPage(i));
    source.next = source.page.LowerBound(from_);
    if (source.next == source.page.size()) PARAMO_RETURN_IF_ERROR(TurnPage(i));
    if (source.reader == nullptr) continue;
    heap_.push_back({RecordKey(source.page[source.next]), i});
  }
  std::ranges::make_heap(heap_, IsAfter);
  return absl::OkStatus();
}

// Advances every source that is at the key of the last record.
absl::Status RunCursor::SkipKey() {
  if (heap_.empty()) return absl::OkStatus();
  const Key key = heap_.front().key;
  while (!heap_.empty() && heap_.front().key == key) {
    Head& top = heap_.front();
    Source& source = sources_[top.source];
    if (++source.next == source.page.size()) {
      PARAMO_RETURN_IF_ERROR(TurnPage(top.source));
    }
    if (source.reader == nullptr) {
      top = heap_.back();
      heap_.pop_back();
    } else {
      top.key = RecordKey(source.page[source.next]);
    }
    SiftDown();
  }
  return absl::OkStatus();
}

// Most records come from the largest run, so the top usually stays.
void RunCursor::SiftDown() {
  for (size_t at = 0, child = 1; child < heap_.size(); child = 2 * at + 1) {
    if (child + 1 < heap_.size() && IsAfter(heap_[child], heap_[child + 1])) {
      ++child;
    }
    if (!IsAfter(heap_[at], heap_[child])) return;
    std::swap(heap_[at], heap_[child]);
    at = child;
  }
}

// Reads the source's next page, or releases its reader at the end of the run.
absl::Status RunCursor::TurnPage(size_t index) {
  Source& source = sources_[index];
  if (source.pages_read < source.run.extent.pages) return ReadPage(index);
  source.reader = nullptr;
  const bool complete =
      from_ > 0 || source.records_read == source.run.extent.records;
  return complete ? absl::OkStatus()
                  : pages_.ReportDamage(source.run.extent, ForeignPageError());
}

absl::Status RunCursor::ReadPage(size_t index) {
  const absl::Status read = TryReadPage(index);
  return read.ok() ? read
                   : pages_.ReportDamage(sources_[index].run.extent, read);
}

absl::Status RunCursor::TryReadPage(size_t index) {
  Source& source = sources_[index];
  PARAMO_ASSIGN_OR_RETURN(const absl::string_view bytes, source.reader->Next());
  PARAMO_ASSIGN_OR_RETURN(source.page, PageView::Parse(bytes));
  if (source.records_read > 0 && RecordKey(source.page[0]) <= source.last_key) {
    return ForeignPageError();
  }
  source.last_key = RecordKey(source.page[source.page.size() - 1]);
  source.records_read += source.page.size();
  ++source.pages_read;
  source.next = 0;
  if (on_page_) on_page_(index, source.page);
  return absl::OkStatus();
}

}  // namespace paramo
