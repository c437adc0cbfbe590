#include "worker/data/input_file.h"

#include <archive.h>

#include <filesystem>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"

namespace paramo {

InputFile::InputFile(GzipFile source)
    : source_(std::move(source)),
      block_(size_t{64} << 10),
      archive_(archive_read_new(), archive_read_free) {}

absl::StatusOr<std::unique_ptr<InputFile>> InputFile::Open(
    const std::string& path) {
  if (std::error_code error; std::filesystem::is_directory(path, error)) {
    return absl::InvalidArgumentError(path + ": is a folder; give one file");
  }
  PARAMO_ASSIGN_OR_RETURN(GzipFile source, GzipFile::Open(path));
  std::unique_ptr<InputFile> file(new InputFile(std::move(source)));
  archive* decoder = file->archive_.get();
  archive_read_support_filter_bzip2(decoder);
  archive_read_support_filter_xz(decoder);
  archive_read_support_filter_zstd(decoder);
  archive_read_support_format_empty(decoder);
  archive_read_support_format_raw(decoder);
  const auto read = [](archive*, void* data, const void** out) -> la_ssize_t {
    InputFile& self = *static_cast<InputFile*>(data);
    const auto got =
        self.source_.ReadSome(self.block_.size(), self.block_.data());
    self.source_status_.Update(got.status());
    *out = self.block_.data();
    return got.ok() ? static_cast<la_ssize_t>(*got) : ARCHIVE_FATAL;
  };
  int code = archive_read_open(decoder, file.get(), nullptr, read, nullptr);
  archive_entry* entry = nullptr;
  // libarchive can mistake a stream that fails at its start for an empty one.
  if (archive_error_string(decoder) != nullptr) return file->Failure();
  if (code == ARCHIVE_OK) code = archive_read_next_header(decoder, &entry);
  if (code < ARCHIVE_OK || !file->source_status_.ok()) return file->Failure();
  if (code == ARCHIVE_EOF) file->archive_.reset();
  return file;
}

absl::StatusOr<size_t> InputFile::ReadSome(size_t bytes, char* out) {
  if (archive_ == nullptr) return 0;
  const la_ssize_t got = archive_read_data(archive_.get(), out, bytes);
  if (got < 0 || !source_status_.ok()) return Failure();
  offset_ += got;
  return got;
}

absl::Status InputFile::Failure() const {
  if (!source_status_.ok()) return source_status_;
  const char* detail = archive_error_string(archive_.get());
  return absl::DataLossError(
      absl::StrCat(path(), ": the compressed file is damaged or truncated (",
                   detail != nullptr ? detail : "no details", ")"));
}

}  // namespace paramo
