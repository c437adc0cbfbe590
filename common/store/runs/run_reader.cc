#include "common/store/runs/run_reader.h"

#include <algorithm>
#include <utility>

#include "common/base/status.h"
#include "common/store/runs/record.h"

namespace paramo {
namespace {

// The read buffers of all runs of a cursor, and of one run.
constexpr size_t kCursorBufferBytes = size_t{4} << 20;
constexpr size_t kRunBufferBytesMax = size_t{1} << 20;

}  // namespace

struct RunCursor::Source {
  Run run;
  std::unique_ptr<PageReader> reader;
  uint32_t pages_read = 0;  // including those that were skipped
  uint64_t records_read = 0;
  Key last_key = 0;
  PageView page;
  size_t next = 0;  // in page
};

RunCursor::RunCursor(const PageStore& pages, absl::Span<const Run> runs,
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
  if (!std::exchange(started_, true)) PARAMO_RETURN_IF_ERROR(Start());
  for (const size_t index : consumed_) {
    ++sources_[index].next;
    PARAMO_RETURN_IF_ERROR(Advance(index));
  }
  consumed_.clear();
  if (heap_.empty()) return absl::string_view();
  const Head newest = heap_.front();
  while (!heap_.empty() && heap_.front().key == newest.key) {
    consumed_.push_back(heap_.front().source);
    std::pop_heap(heap_.begin(), heap_.end(), IsAfter);
    heap_.pop_back();
  }
  const Source& source = sources_[newest.source];
  return source.page[source.next];
}

absl::Status RunCursor::Start() {
  for (size_t i = 0; i < sources_.size(); ++i) {
    Source& source = sources_[i];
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
    source.reader =
        pages_.ReadPages(extent.file, extent.first_page + source.pages_read,
                         extent.pages - source.pages_read, buffer_bytes);
    PARAMO_RETURN_IF_ERROR(ReadPage(i));
    source.next = source.page.LowerBound(from_);
    PARAMO_RETURN_IF_ERROR(Advance(i));
  }
  return absl::OkStatus();
}

// Puts the source's next record on the heap, if it has one.
absl::Status RunCursor::Advance(size_t index) {
  Source& source = sources_[index];
  if (source.next == source.page.size()) {
    if (source.pages_read == source.run.extent.pages) {
      source.reader = nullptr;
      const bool complete =
          from_ > 0 || source.records_read == source.run.extent.records;
      return complete
                 ? absl::OkStatus()
                 : pages_.ReportDamage(source.run.extent, ForeignPageError());
    }
    PARAMO_RETURN_IF_ERROR(ReadPage(index));
  }
  heap_.push_back({RecordKey(source.page[source.next]), index});
  std::push_heap(heap_.begin(), heap_.end(), IsAfter);
  return absl::OkStatus();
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
