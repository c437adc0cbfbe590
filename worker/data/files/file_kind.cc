#include "worker/data/files/file_kind.h"

#include <algorithm>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"

namespace paramo {
namespace {

constexpr char kExtract[] = "extract it first";
constexpr char kConvert[] = "convert it to CSV or Parquet";
constexpr char kEncode[] = "save it as UTF-8 text";
constexpr char kRecompress[] = "use gzip, bzip2, xz or zstd";

struct Signature {
  const char* magic;
  const char* name;
  const char* advice;
  bool certain = true;  // no text starts this way
};

constexpr Signature kSignatures[] = {
    {"\xff\xfe", "UTF-16 or UTF-32", kEncode},
    {"\xfe\xff", "UTF-16", kEncode},
    {"PK\x03\x04", "a zip archive or a spreadsheet",
     "extract it, or save it as CSV"},
    {"\xd0\xcf\x11\xe0", "an Excel spreadsheet", "save it as CSV"},
    {"7z\xbc\xaf", "a 7z archive", kExtract},
    {"Rar!\x1a", "a RAR archive", kExtract},
    {"\x04\x22\x4d\x18", "compressed with LZ4", kRecompress},
    {"\xff\x06", "compressed with Snappy", kRecompress},
    {"\x89LZO", "compressed with LZO", kRecompress},
    {"\x1f\x9d", "compressed with Unix compress", kRecompress},
    {"\x78\x9c", "compressed with zlib, as Hive's .deflate is", kRecompress},
    {"PAR1\x15", "Parquet",
     "set data.format to parquet, and use no pipe or outer compression"},
    {"Obj\x01", "Avro", kConvert},
    {"\xff\xff\xff\xff", "an Arrow stream", kConvert},
    {"SEQ\x06", "a Hadoop sequence file", kConvert},
    {"\x93NUMPY", "a NumPy array", kConvert},
    {"\x89HDF", "HDF5", kConvert},
    {"\x80\x04\x95", "a Python pickle", kConvert},
    {"\x80\x05\x95", "a Python pickle", kConvert},
    {"SQLite format 3", "an SQLite database", kConvert},
    {"ARROW1", "Arrow or Feather", kConvert, false},
    {"FEA1", "Feather", kConvert, false},
    {"ORC", "ORC", kConvert, false},
};

std::optional<ForeignFile> RecognizeText(absl::string_view start) {
  absl::ConsumePrefix(&start, "\xef\xbb\xbf");
  start = absl::StripLeadingAsciiWhitespace(start);
  if (absl::StartsWith(start, "version https://git-lfs")) {
    return {{"a Git LFS pointer; run `git lfs pull`", false}};
  }
  for (const char* tag : {"<!doctype", "<html", "<?xml"}) {
    if (absl::StartsWithIgnoreCase(start, tag)) {
      return {{"HTML or XML; check that the download succeeded", false}};
    }
  }
  if (absl::ConsumePrefix(&start, "[")) {
    start = absl::StripLeadingAsciiWhitespace(start);
  }
  if (!absl::StartsWith(start, "{")) return {};
  return {{absl::StrCat("JSON or JSON Lines; ", kConvert), false}};
}

bool IsTextWithHole(absl::string_view start) {
  const size_t first = start.find('\0');
  const size_t end = start.rfind('\0') + 1;
  const std::string rest =
      absl::StrCat(start.substr(0, first), start.substr(end));
  const auto is_binary = [](char c) {
    return absl::ascii_iscntrl(c) && !absl::ascii_isspace(c) && c != '\x01';
  };
  return start.find_first_not_of('\0', first) >= end &&
         absl::StrContains(rest, '\n') && std::ranges::none_of(rest, is_binary);
}

}  // namespace

bool IsCompressed(absl::string_view start) {
  return absl::StartsWith(start, "\x1f\x8b") ||
         absl::StartsWith(start, "BZh") ||
         absl::StartsWith(start, "\xfd\x37zXZ") || IsZstd(start);
}

bool IsZstd(absl::string_view start) {
  // The second is a skippable frame, which pzstd writes first.
  return absl::StartsWith(start, "\x28\xb5\x2f\xfd") ||
         (!start.empty() && (start[0] & 0xf0) == 0x50 &&
          absl::StartsWith(start.substr(1), "\x2a\x4d\x18"));
}

std::optional<ForeignFile> RecognizeForeignFile(absl::string_view start) {
  start = start.substr(0, kFileStartBytes);
  const size_t zeros = std::ranges::count(start, '\0');
  if (zeros > 0 && start.size() > 262 && start.substr(257, 5) == "ustar") {
    return {{absl::StrCat("a tar archive; ", kExtract), true}};
  }
  for (const Signature& kind : kSignatures) {
    if (absl::StartsWith(start, kind.magic) && (kind.certain || zeros > 0)) {
      return {{absl::StrCat(kind.name, "; ", kind.advice), true}};
    }
  }
  if (zeros == 0) return RecognizeText(start);
  if (IsTextWithHole(start)) {
    return {{"text with a block of NUL bytes, as a crash leaves", false}};
  }
  // Wide encodings put a zero beside each ASCII character, but not four.
  const bool dense = zeros > start.size() / 8;
  if (dense && !absl::StrContains(start, absl::string_view("\0\0\0\0", 4))) {
    return {{absl::StrCat("UTF-16 or UTF-32; ", kEncode), true}};
  }
  return {{absl::StrCat("binary data, not text; ", kConvert), dense}};
}

}  // namespace paramo
