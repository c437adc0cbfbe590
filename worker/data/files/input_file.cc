#include "worker/data/files/input_file.h"

#include <archive.h>
#include <zlib.h>
#include <zstd.h>

#include <algorithm>
#include <span>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/status.h"
#include "worker/data/files/file_kind.h"

namespace paramo {

InputFile::InputFile(std::unique_ptr<ByteSource> source)
    : source_(std::move(source)),
      zstd_(nullptr, ZSTD_freeDCtx),
      archive_(archive_read_new(), archive_read_free) {}

InputFile::~InputFile() {
  if (gzip_ != nullptr) inflateEnd(gzip_.get());
}

absl::StatusOr<std::unique_ptr<InputFile>> InputFile::Open(
    std::unique_ptr<ByteSource> source) {
  std::unique_ptr<InputFile> file(new InputFile(std::move(source)));
  PARAMO_RETURN_IF_ERROR(file->ReadStart());
  const std::span<char> start = file->unread_;
  if (file->source_->is_pipe() && !IsCompressed({start.data(), start.size()})) {
    file->is_plain_pipe_ = true;
    file->archive_.reset();
    return file;
  }
  if (start.size() >= 2 && start[0] == '\x1f' && start[1] == '\x8b') {
    file->gzip_ = std::make_unique<z_stream>();
    file->inflated_.resize(size_t{256} << 10);
    PARAMO_CHECK(inflateInit2(file->gzip_.get(), 16 + MAX_WBITS) == Z_OK);
  } else if (IsZstd({start.data(), start.size()})) {
    constexpr int kWindowLogMax = 31;  // the largest that zstd writes
    file->zstd_.reset(ZSTD_createDCtx());
    PARAMO_CHECK(file->zstd_ != nullptr);
    ZSTD_DCtx_setParameter(file->zstd_.get(), ZSTD_d_windowLogMax,
                           kWindowLogMax);
    file->inflated_.resize(ZSTD_DStreamOutSize());
  }
  archive* decoder = file->archive_.get();
  archive_read_support_filter_bzip2(decoder);
  archive_read_support_filter_xz(decoder);
  archive_read_support_filter_zstd(decoder);
  archive_read_support_format_empty(decoder);
  archive_read_support_format_raw(decoder);
  const auto read = [](archive*, void* data, const void** out) -> la_ssize_t {
    InputFile& self = *static_cast<InputFile*>(data);
    const auto block = self.NextBlock();
    self.source_status_.Update(block.status());
    if (!block.ok()) return ARCHIVE_FATAL;
    *out = block->data();
    return static_cast<la_ssize_t>(block->size());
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
  if (is_plain_pipe_) {
    PARAMO_RETURN_IF_ERROR(ReadStored());
    bytes = std::min(bytes, unread_.size());
    std::copy_n(unread_.data(), bytes, out);
    unread_ = unread_.subspan(bytes);
    return bytes;
  }
  if (archive_ == nullptr) return 0;
  const la_ssize_t got = archive_read_data(archive_.get(), out, bytes);
  if (got < 0 || !source_status_.ok()) return Failure();
  return got;
}

uint64_t InputFile::consumed_bytes() const {
  return gzip_ != nullptr || zstd_ != nullptr || archive_ == nullptr
             ? source_->bytes_read() - unread_.size()
             : archive_filter_bytes(archive_.get(), -1);
}

bool InputFile::IsPaused(absl::Duration patience) const {
  return is_plain_pipe_ && unread_.empty() && !source_->AwaitInput(patience);
}

// A pipe may deliver a magic number in parts. No such number has a line break.
absl::Status InputFile::ReadStart() {
  constexpr size_t kMagicBytesMax = 6;
  PARAMO_RETURN_IF_ERROR(ReadStored());
  for (size_t got = unread_.size(); got > 0 &&
                                    unread_.size() < kMagicBytesMax &&
                                    !std::ranges::contains(unread_, '\n');) {
    const auto room = std::span(stored_).subspan(unread_.size());
    PARAMO_ASSIGN_OR_RETURN(got, source_->Read(unread_.size(), room));
    unread_ = {stored_.data(), unread_.size() + got};
  }
  return absl::OkStatus();
}

// Reads from S3 grow, so that a header is cheap and a large file takes few
// requests.
absl::Status InputFile::ReadStored() {
  if (!unread_.empty()) return absl::OkStatus();
  const uint64_t offset = source_->bytes_read();
  stored_.resize(std::clamp<uint64_t>(offset * 4, 64 << 10,
                                      source_->remote() ? 8 << 20 : 64 << 10));
  PARAMO_ASSIGN_OR_RETURN(const size_t got,
                          source_->Read(offset, std::span(stored_)));
  unread_ = {stored_.data(), got};
  return absl::OkStatus();
}

// Returns the next bytes for libarchive, which are empty at the end.
absl::StatusOr<std::span<char>> InputFile::NextBlock() {
  if (zstd_ != nullptr) return NextZstdBlock();
  for (;;) {
    PARAMO_RETURN_IF_ERROR(ReadStored());
    if (gzip_ == nullptr) return std::exchange(unread_, {});
    if (!in_gzip_member_) {
      if (unread_.empty()) return unread_;
      // Zeros may pad a member, and another member may follow.
      while (!unread_.empty() && unread_[0] == 0) unread_ = unread_.subspan(1);
      if (unread_.empty()) continue;
      inflateReset(gzip_.get());
    }
    gzip_->next_in = reinterpret_cast<Bytef*>(unread_.data());
    gzip_->avail_in = static_cast<uInt>(unread_.size());
    gzip_->next_out = reinterpret_cast<Bytef*>(inflated_.data());
    gzip_->avail_out = static_cast<uInt>(inflated_.size());
    const int code = inflate(gzip_.get(), Z_NO_FLUSH);
    if (code == Z_BUF_ERROR) return Damaged("it ends too early");
    if (code != Z_OK && code != Z_STREAM_END) return Damaged(gzip_->msg);
    in_gzip_member_ = code == Z_OK;
    unread_ = unread_.last(gzip_->avail_in);
    const size_t got = inflated_.size() - gzip_->avail_out;
    if (got > 0) return std::span(inflated_.data(), got);
  }
}

absl::StatusOr<std::span<char>> InputFile::NextZstdBlock() {
  for (;;) {
    PARAMO_RETURN_IF_ERROR(ReadStored());
    if (unread_.empty() && !in_zstd_frame_) return unread_;
    ZSTD_inBuffer in = {unread_.data(), unread_.size(), 0};
    ZSTD_outBuffer out = {inflated_.data(), inflated_.size(), 0};
    const size_t code = ZSTD_decompressStream(zstd_.get(), &out, &in);
    if (ZSTD_isError(code) != 0) return Damaged(ZSTD_getErrorName(code));
    in_zstd_frame_ = code != 0;
    unread_ = unread_.subspan(in.pos);
    if (out.pos > 0) return std::span(inflated_.data(), out.pos);
    if (in.size == 0 && in_zstd_frame_) return Damaged("it ends too early");
  }
}

absl::Status InputFile::Damaged(const char* detail) const {
  return absl::DataLossError(absl::StrCat(
      source_->path(), ": the compressed file is damaged or truncated (",
      detail != nullptr ? detail : "no details", ")"));
}

absl::Status InputFile::Failure() const {
  return source_status_.ok() ? Damaged(archive_error_string(archive_.get()))
                             : source_status_;
}

}  // namespace paramo
