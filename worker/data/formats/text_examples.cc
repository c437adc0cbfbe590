#include "worker/data/formats/text_examples.h"

#include <algorithm>
#include <span>
#include <string>
#include <vector>

#include "common/base/status.h"
#include "worker/data/files/file_kind.h"
#include "worker/data/files/line_reader.h"
#include "worker/data/formats/csv.h"
#include "worker/data/formats/csv_row.h"
#include "worker/data/formats/libsvm.h"

namespace paramo {
namespace {

// Tells which lines behind a cut start rows, and which lie in a quoted value.
// Borrows its arguments.
class RowProbe {
 public:
  RowProbe(LineReader& reader, const ExampleFormat& format,
           const CsvLayout& layout)
      : reader_(reader), layout_(layout), row_(format.quote, format.escape) {}

  // Returns the offset of the first line from which well-formed rows follow,
  // or else of the first line. A later cut never gives an earlier offset.
  absl::StatusOr<uint64_t> FindStart() {
    const uint64_t first = reader_.offset();
    for (size_t index = 0; index < kLinesMax; ++index) {
      const bool starts = StartsRows(index);
      PARAMO_RETURN_IF_ERROR(status_);
      if (starts) return Load(index) ? lines_[index].first : reader_.offset();
    }
    return first;
  }

 private:
  static constexpr size_t kRows = 8;
  static constexpr size_t kLinesMax = 1024;

  bool StartsRows(size_t index) {
    const size_t end = index + kLinesMax;
    for (size_t rows = 0; rows < kRows && index < end && Load(index);) {
      const std::string& line = lines_[index++].second;
      if (line.empty()) continue;
      CsvRow::State state = row_.Split(line, layout_.delimiter);
      while (state == CsvRow::State::kOpenQuote && index < end && Load(index)) {
        state = row_.Continue(lines_[index++].second);
      }
      if (state != CsvRow::State::kComplete ||
          row_.cells().size() != layout_.names.size() ||
          row_.dangling_quote()) {
        return false;
      }
      ++rows;
    }
    return true;
  }

  // Returns whether the line exists.
  bool Load(size_t index) {
    while (index >= lines_.size() && status_.ok()) {
      const uint64_t offset = reader_.offset();
      absl::string_view line;
      const absl::StatusOr<bool> more = reader_.Next(line);
      status_ = more.status();
      if (!more.value_or(false)) break;
      lines_.emplace_back(offset, std::string(line));
    }
    return index < lines_.size();
  }

  LineReader& reader_;
  const CsvLayout& layout_;
  CsvRow row_;
  std::vector<std::pair<uint64_t, std::string>> lines_;  // offset and text
  absl::Status status_;
};

}  // namespace

absl::StatusOr<bool> TextExamples::PrepareRanges(const ExampleFormat& format) {
  // The name saves a request for each file of a large folder in S3.
  for (const char* suffix : {".gz", ".bz2", ".xz", ".zst"}) {
    if (file_.s3 != nullptr && file_.path.ends_with(suffix)) return false;
  }
  PARAMO_ASSIGN_OR_RETURN(const auto source, ByteSource::Open(file_));
  char start[8];
  PARAMO_ASSIGN_OR_RETURN(const size_t got, source->Read(0, std::span(start)));
  if (IsCompressed({start, got})) return false;
  PARAMO_ASSIGN_OR_RETURN(LineReader reader, LineReader::OpenStart(*source));
  if (!format.csv()) return true;
  absl::string_view line;
  PARAMO_ASSIGN_OR_RETURN(layout_, FindCsvLayout(reader, format, line));
  head_bytes_ = reader.offset();
  return layout_.has_value();
}

absl::StatusOr<BlockRead> TextExamples::Read(uint64_t begin, uint64_t end,
                                             const ExampleFormat& format,
                                             const PieceSink& sink) {
  PARAMO_ASSIGN_OR_RETURN(auto source, ByteSource::Open(file_));
  BlockRead read;
  PARAMO_ASSIGN_OR_RETURN(read.first, FindRowStart(*source, begin, format));
  PARAMO_ASSIGN_OR_RETURN(read.last, FindRowStart(*source, end, format));
  PARAMO_ASSIGN_OR_RETURN(
      LineReader reader,
      begin == 0 && end >= file_.bytes
          ? LineReader::Open(std::move(source), /*bytes_max=*/UINT64_MAX)
          : LineReader(*source, {read.first, read.last}));
  RowCounts counts;
  const absl::Status status =
      !format.csv() ? ReadLibsvm(reader, format, sink, counts)
      : begin == 0  ? ReadCsv(reader, format, sink, counts)
                    : ReadCsvRows(reader, format, *layout_, sink, counts);
  PARAMO_RETURN_IF_ERROR(status);
  report_.Add(begin, counts);
  read.bytes_read = reader.bytes_read();
  read.lines = reader.line();
  read.separators = std::move(counts.separators);
  read.misread = std::move(counts.misread);
  return read;
}

absl::StatusOr<uint64_t> TextExamples::FindRowStart(
    ByteSource& source, uint64_t offset, const ExampleFormat& format) const {
  if (offset == 0 || offset >= file_.bytes) {
    return std::min(offset, file_.bytes);
  }
  LineReader reader(source, {.begin = std::max(offset, head_bytes_) - 1,
                             .end = file_.bytes,
                             .probe = true});
  absl::string_view partial;
  PARAMO_RETURN_IF_ERROR(reader.Next(partial).status());
  if (!layout_.has_value() || format.quote == 0) return reader.offset();
  return RowProbe(reader, format, *layout_).FindStart();
}

}  // namespace paramo
