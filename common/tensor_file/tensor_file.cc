#include "common/tensor_file/tensor_file.h"

#include <sys/stat.h>
#include <zip.h>

#include <algorithm>
#include <cerrno>
#include <cstdio>
#include <span>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo {
namespace {

constexpr absl::string_view kNpyMagic = "\x93NUMPY";
constexpr uint64_t kNpyHeaderBytesMax = 1 << 20;
constexpr uint64_t kJsonHeaderBytesMax = 100'000'000;  // as in safetensors
constexpr char kPickleMessage[] =
    "pickle and torch.save files are not supported; save the tensors with "
    "safetensors.torch.save_file or numpy.savez";

absl::Status Truncated() {
  return absl::DataLossError("the file is truncated");
}

absl::StatusOr<ArraySource> FileSource(const std::string& path,
                                       uint64_t offset) {
  std::FILE* opened = std::fopen(path.c_str(), "rbe");
  if (opened == nullptr) return ErrnoStatus(errno, "cannot open");
  // Shared by the copies of the function.
  const std::shared_ptr<std::FILE> file(opened, std::fclose);
  if (::fseeko(opened, offset, SEEK_SET) != 0) return Truncated();
  return ArraySource([file](std::span<char> out) {
    if (std::fread(out.data(), 1, out.size(), file.get()) == out.size()) {
      return absl::OkStatus();
    }
    return std::feof(file.get()) ? Truncated()
                                 : ErrnoStatus(errno, "cannot read");
  });
}

absl::StatusOr<ArraySource> MemberSource(zip* archive, const std::string& name,
                                         uint64_t bytes) {
  zip_file_t* opened = zip_fopen(archive, name.c_str(), 0);
  if (opened == nullptr) return absl::DataLossError(zip_strerror(archive));
  // Shared by the copies of the function.
  const std::shared_ptr<zip_file_t> file(opened, zip_fclose);
  return ArraySource([file, name, bytes](std::span<char> out) mutable {
    const int64_t got = zip_fread(file.get(), out.data(), out.size());
    if (got >= 0 && static_cast<size_t>(got) < out.size()) return Truncated();
    bytes -= out.size();
    // libzip checks the CRC when a read reaches past the end.
    char extra = 0;
    if (got < 0 || (bytes == 0 && zip_fread(file.get(), &extra, 1) != 0)) {
      return absl::DataLossError(
          absl::StrCat(Printable(name, 200),
                       " is damaged: ", zip_file_strerror(file.get())));
    }
    return absl::OkStatus();
  });
}

absl::StatusOr<std::string> Take(const ArraySource& source, size_t bytes) {
  std::string text(bytes, '\0');
  PARAMO_RETURN_IF_ERROR(source(std::span(text)));
  return text;
}

// Reads a little-endian length of `width` bytes and the text that follows.
absl::StatusOr<std::string> TakeHeader(const ArraySource& source, size_t width,
                                       uint64_t bytes_max) {
  uint64_t bytes = 0;
  PARAMO_RETURN_IF_ERROR(source({reinterpret_cast<char*>(&bytes), width}));
  if (bytes <= bytes_max) return Take(source, bytes);
  return absl::DataLossError(absl::StrCat(
      "the file is truncated or damaged: its header claims ", bytes, " bytes"));
}

absl::Status SizeMismatch(const ArrayHeader& array, uint64_t bytes) {
  return absl::DataLossError(
      absl::StrCat("the file is truncated or damaged: ", array.ToString(),
                   " should end at offset ", array.offset + array.bytes(),
                   ", but the data ends at offset ", bytes));
}

absl::StatusOr<ArrayHeader> ReadNpyHeader(const ArraySource& source,
                                          absl::string_view name,
                                          uint64_t bytes) {
  PARAMO_ASSIGN_OR_RETURN(const std::string prelude, Take(source, 8));
  const char version = prelude[kNpyMagic.size()];
  if (!absl::StartsWith(prelude, kNpyMagic) || version < 1 || version > 3) {
    return absl::DataLossError(absl::StrCat(
        "`", Printable(name, 200), "` is not an .npy array of version 1 to 3"));
  }
  const size_t width = version == 1 ? 2 : 4;
  PARAMO_ASSIGN_OR_RETURN(const std::string text,
                          TakeHeader(source, width, kNpyHeaderBytesMax));
  PARAMO_ASSIGN_OR_RETURN(ArrayHeader array, ParseNpyHeader(text));
  array.name = std::string(name);
  array.offset = prelude.size() + width + text.size();
  if (array.element_bytes != 0 && array.offset + array.bytes() != bytes) {
    return SizeMismatch(array, bytes);
  }
  return array;
}

const char* DescribeOtherFormat(absl::string_view start) {
  if (start.empty()) return "the file is empty";
  if (absl::StartsWith(start, "\x80")) return kPickleMessage;
  if (absl::StartsWith(start, "\x1f\x8b")) {
    return "the file is compressed with gzip; decompress it first";
  }
  if (absl::StartsWith(start, "version https://git-lfs")) {
    return "the file is a Git LFS pointer; run `git lfs pull`";
  }
  if (absl::StartsWith(start, "{")) {
    return "the file is JSON; for a sharded model, name the .safetensors file "
           "that holds the tensor";
  }
  return "expected a safetensors, .npz or .npy file";
}

}  // namespace

TensorFile::TensorFile(std::string path)
    : path_(std::move(path)), archive_(nullptr, zip_discard) {}

absl::StatusOr<TensorFile> TensorFile::Open(const std::string& path) {
  struct stat info{};
  if (::stat(path.c_str(), &info) != 0) {
    return ErrnoStatus(errno, "cannot open");
  }
  if (!S_ISREG(info.st_mode)) {
    return absl::InvalidArgumentError("not a regular file");
  }
  const uint64_t bytes = info.st_size;
  PARAMO_ASSIGN_OR_RETURN(ArraySource source, FileSource(path, 0));
  PARAMO_ASSIGN_OR_RETURN(const std::string start,
                          Take(source, std::min<uint64_t>(bytes, 32)));
  TensorFile file(path);
  if (absl::StartsWith(start, kNpyMagic)) {
    PARAMO_ASSIGN_OR_RETURN(source, FileSource(path, 0));
    PARAMO_ASSIGN_OR_RETURN(file.arrays_.emplace_back(),
                            ReadNpyHeader(source, "values", bytes));
  } else if (start.size() > 8 && start[7] == 0 && start[8] == '{') {
    PARAMO_RETURN_IF_ERROR(file.OpenSafetensors(bytes));
  } else if (absl::StartsWith(start, "PK")) {
    PARAMO_RETURN_IF_ERROR(file.OpenArchive());
  } else {
    return absl::InvalidArgumentError(DescribeOtherFormat(start));
  }
  if (file.arrays_.empty()) {
    return absl::InvalidArgumentError("the file contains no arrays");
  }
  return file;
}

absl::Status TensorFile::OpenSafetensors(uint64_t file_bytes) {
  PARAMO_ASSIGN_OR_RETURN(const ArraySource source, FileSource(path_, 0));
  PARAMO_ASSIGN_OR_RETURN(
      const std::string json,
      TakeHeader(source, 8, std::min(file_bytes, kJsonHeaderBytesMax)));
  PARAMO_ASSIGN_OR_RETURN(SafetensorsContents contents,
                          ParseSafetensorsHeader(json));
  arrays_ = std::move(contents.arrays);
  metadata_ = std::move(contents.metadata);
  for (const ArrayHeader& array : arrays_) {
    if (array.offset + array.bytes() > file_bytes) {
      return SizeMismatch(array, file_bytes);
    }
  }
  return absl::OkStatus();
}

absl::Status TensorFile::OpenArchive() {
  archive_.reset(zip_open(path_.c_str(), ZIP_RDONLY, nullptr));
  if (archive_ == nullptr) {
    return absl::DataLossError("the zip archive is truncated or damaged");
  }
  int length = 0;
  if (const char* comment =
          zip_get_archive_comment(archive_.get(), &length, ZIP_FL_ENC_RAW)) {
    metadata_ = MetadataFromJson({comment, static_cast<size_t>(length)});
  }
  for (int64_t i = 0; i < zip_get_num_entries(archive_.get(), 0); ++i) {
    zip_stat_t member;
    if (zip_stat_index(archive_.get(), i, 0, &member) != 0) {
      return absl::DataLossError(zip_strerror(archive_.get()));
    }
    absl::string_view name = member.name;
    if (absl::EndsWith(name, "/data.pkl")) {
      return absl::InvalidArgumentError(kPickleMessage);
    }
    if (!absl::ConsumeSuffix(&name, ".npy") ||
        absl::StartsWith(name, "__MACOSX/")) {
      continue;
    }
    if (zip_name_locate(archive_.get(), member.name, 0) != i) {
      return absl::InvalidArgumentError(absl::StrCat(
          "the archive has several arrays named `", Printable(name, 200), "`"));
    }
    PARAMO_ASSIGN_OR_RETURN(
        const ArraySource source,
        MemberSource(archive_.get(), member.name, member.size));
    PARAMO_ASSIGN_OR_RETURN(arrays_.emplace_back(),
                            ReadNpyHeader(source, name, member.size));
  }
  return absl::OkStatus();
}

std::string TensorFile::storage() const {
  const auto entry = metadata_.find(kStorageMetadataKey);
  return entry == metadata_.end() ? "" : entry->second;
}

const ArrayHeader* TensorFile::Find(absl::string_view name) const {
  for (const ArrayHeader& array : arrays_) {
    if (array.name == name) return &array;
  }
  return nullptr;
}

absl::StatusOr<ArrayReader> TensorFile::Read(const ArrayHeader& array) const {
  if (array.kind == ArrayHeader::Kind::kUnsupported) {
    return absl::InvalidArgumentError(
        array.ToString() +
        " has an unsupported element type; convert it to float32, and multiply "
        "it by any scale");
  }
  if (archive_ == nullptr) {
    PARAMO_ASSIGN_OR_RETURN(ArraySource source,
                            FileSource(path_, array.offset));
    return ArrayReader(array, std::move(source));
  }
  PARAMO_ASSIGN_OR_RETURN(ArraySource source,
                          MemberSource(archive_.get(), array.name + ".npy",
                                       array.offset + array.bytes()));
  PARAMO_RETURN_IF_ERROR(Take(source, array.offset).status());
  return ArrayReader(array, std::move(source));
}

}  // namespace paramo
