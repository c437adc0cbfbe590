#include "worker/data/files/line_reader.h"

#include <algorithm>
#include <cstring>
#include <span>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/data/files/file_kind.h"

namespace paramo {
namespace {

constexpr size_t kReadBytes = size_t{1} << 20;
constexpr size_t kRemoteReadBytes = size_t{8} << 20;
// An error counts the lines before its range only if that takes seconds.
constexpr uint64_t kCountedBytesMax = uint64_t{256} << 20;

}  // namespace

LineReader::LineReader(ByteSource& source, Range range)
    : source_(&source), range_(range), filled_(range.begin) {}

absl::StatusOr<LineReader> LineReader::Open(const std::string& path,
                                            uint64_t bytes_max) {
  PARAMO_ASSIGN_OR_RETURN(auto source, ByteSource::Open(path));
  return Open(std::move(source), bytes_max);
}

absl::StatusOr<LineReader> LineReader::Open(std::unique_ptr<ByteSource> source,
                                            uint64_t bytes_max) {
  LineReader reader(*source, {.end = UINT64_MAX});
  reader.bytes_max_ = bytes_max;
  PARAMO_ASSIGN_OR_RETURN(reader.file_, InputFile::Open(std::move(source)));
  PARAMO_RETURN_IF_ERROR(reader.CheckFormat());
  return reader;
}

absl::StatusOr<LineReader> LineReader::OpenStart(ByteSource& source) {
  LineReader reader(source, {.end = source.size(), .probe = true});
  PARAMO_RETURN_IF_ERROR(reader.CheckFormat());
  return reader;
}

// Examines the first line, or the first kReadBytes of it.
absl::Status LineReader::CheckFormat() {
  absl::string_view start;
  while (!at_end_ && end_ < kReadBytes &&
         start.find('\n') == absl::string_view::npos) {
    PARAMO_RETURN_IF_ERROR(Fill());
    start = {buffer_.data(), std::min(end_, kReadBytes)};
  }
  if (const auto foreign = RecognizeForeignFile(start)) {
    if (foreign->certain) return ErrorAt(1, "the file is " + foreign->what);
    hint_ = ". The file looks like " + foreign->what;
  }
  if (start.find('\n') == absl::string_view::npos &&
      start.find('\r') < start.size() - 1) {
    return ErrorAt(1,
                   "the lines end in CR alone; convert the file with "
                   "`tr '\\r' '\\n' <OLD >NEW`");
  }
  return absl::OkStatus();
}

absl::StatusOr<bool> LineReader::Next(absl::string_view& line) {
  size_t searched = 0;
  for (;;) {
    const char* start = buffer_.data() + begin_;
    const size_t size = end_ - begin_;
    const void* newline =
        size > searched ? std::memchr(start + searched, '\n', size - searched)
                        : nullptr;
    if (newline != nullptr || (at_end_ && size > 0)) {
      const size_t length =
          newline != nullptr
              ? static_cast<size_t>(static_cast<const char*>(newline) - start)
              : size;
      begin_ += length + (newline != nullptr ? 1 : 0);
      ++line_;
      const bool carriage = length > 0 && start[length - 1] == '\r';
      line = absl::string_view(start, length - (carriage ? 1 : 0));
      // Concatenated files have byte order marks on later lines too.
      absl::ConsumePrefix(&line, "\xef\xbb\xbf");
      return true;
    }
    if (at_end_) return false;
    searched = size;
    PARAMO_RETURN_IF_ERROR(Fill());
  }
}

absl::StatusOr<bool> LineReader::IsPaused(absl::Duration patience) {
  for (size_t searched = 0; file_ != nullptr && !at_end_;) {
    const absl::string_view rest(buffer_.data() + begin_, end_ - begin_);
    if (rest.find('\n', searched) != absl::string_view::npos) break;
    if (file_->IsPaused(patience)) return true;
    searched = rest.size();
    PARAMO_RETURN_IF_ERROR(Fill());
  }
  return false;
}

// Makes room behind what is left of the buffer, and reads into it.
absl::Status LineReader::Fill() {
  if (end_ - begin_ > kDataLineBytesMax) {
    return absl::ResourceExhaustedError(
        absl::StrCat(Locate(line_ + 1), ": the line is longer than ",
                     kDataLineBytesMax, " bytes; is this a text file?", hint_));
  }
  if (begin_ > 0) {
    std::memmove(buffer_.data(), buffer_.data() + begin_, end_ - begin_);
    end_ -= begin_;
    begin_ = 0;
  }
  size_t bytes = source_->remote() && !file_ ? kRemoteReadBytes : kReadBytes;
  if (range_.probe) {
    bytes =
        std::clamp<uint64_t>(filled_ - range_.begin, kFileStartBytes, bytes);
  }
  bytes = std::min<uint64_t>(bytes, range_.end - filled_);
  if (buffer_.size() < end_ + bytes) buffer_.resize(end_ + bytes);
  char* out = buffer_.data() + end_;
  PARAMO_ASSIGN_OR_RETURN(const size_t got,
                          file_ ? file_->ReadSome(bytes, out)
                                : source_->Read(filled_, {out, bytes}));
  end_ += got;
  filled_ += got;
  at_end_ = got == 0;
  if (filled_ > bytes_max_) {
    return absl::ResourceExhaustedError(absl::StrCat(
        path(), ": holds more than ", bytes_max_,
        " bytes, the most a worker reads into memory; use a smaller file"));
  }
  return absl::OkStatus();
}

double LineReader::progress() const {
  if (source_->size() == 0 || filled_ == range_.begin) return 0;
  if (file_ == nullptr) {
    return 1.0 * (offset() - range_.begin) / (range_.end - range_.begin);
  }
  return 1.0 * offset() / filled_ * file_->consumed_bytes() / source_->size();
}

std::string LineReader::Describe(size_t line) const {
  return absl::StrCat(
      "line ", line,
      range_.begin > 0 ? absl::StrCat(" from byte ", range_.begin) : "");
}

std::string LineReader::Locate(size_t line) const {
  std::vector<char> text;
  size_t before = 0;
  for (uint64_t at = 0; at < range_.begin; at += text.size()) {
    text.resize(std::min<uint64_t>(kRemoteReadBytes, range_.begin - at));
    if (range_.begin > kCountedBytesMax ||
        !source_->Read(at, std::span(text)).ok()) {
      return absl::StrCat(path(), ", ", Describe(line));
    }
    before += std::ranges::count(text, '\n');
  }
  return absl::StrCat(path(), ":", before + line);
}

absl::Status LineReader::Error(size_t column, absl::string_view problem) const {
  return ErrorAt(line_, problem, column);
}

absl::Status LineReader::Error(absl::string_view problem) const {
  return ErrorAt(line_, problem);
}

absl::Status LineReader::ErrorAt(size_t line, absl::string_view problem,
                                 size_t column) const {
  return absl::InvalidArgumentError(
      absl::StrCat(Locate(line), column > 0 ? absl::StrCat(":", column) : "",
                   ": ", problem, hint_));
}

}  // namespace paramo
