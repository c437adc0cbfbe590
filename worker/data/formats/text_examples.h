// Reads the examples of one CSV or LIBSVM file, whole or in byte ranges.
#pragma once

#include <memory>
#include <optional>
#include <utility>

#include "absl/status/statusor.h"
#include "worker/data/files/byte_source.h"
#include "worker/data/files/example_files.h"
#include "worker/data/formats/csv_layout.h"
#include "worker/data/formats/row_report.h"

namespace paramo {

// Both neighbours of a cut between two ranges move it to the same row start,
// by looking only at the lines behind it. The earlier range fails if it then
// ends inside a quoted value. So the ranges before the first one that fails
// hold exactly the rows of the file, and that range starts at a row too.
// Threads: any, after PrepareRanges.
class TextExamples {
 public:
  TextExamples(DataFile file, std::shared_ptr<ReportLimit> limit)
      : file_(std::move(file)), report_(file_.path, std::move(limit)) {}

  // Reads the header. Returns false if the file can only be read whole.
  // Errors: those of LineReader and FindCsvLayout.
  absl::StatusOr<bool> PrepareRanges(const ExampleFormat& format);

  // Anything but the whole file needs PrepareRanges, with the same format.
  absl::StatusOr<BlockRead> Read(uint64_t begin, uint64_t end,
                                 const ExampleFormat& format,
                                 const PieceSink& sink);

 private:
  absl::StatusOr<uint64_t> FindRowStart(ByteSource& source, uint64_t offset,
                                        const ExampleFormat& format) const;

  const DataFile file_;
  std::optional<CsvLayout> layout_;
  uint64_t head_bytes_ = 0;  // through the line that gave the layout
  RowReport report_;
};

}  // namespace paramo
