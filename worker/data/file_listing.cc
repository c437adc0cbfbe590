// FindDataFiles of byte_source.h.
#include <fnmatch.h>
#include <glob.h>

#include <algorithm>
#include <filesystem>
#include <set>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "common/base/status.h"
#include "common/blob/s3_client.h"
#include "common/blob/s3_store.h"
#include "worker/data/byte_source.h"

namespace paramo {
namespace {

namespace fs = std::filesystem;

bool IsHiddenName(absl::string_view name) {
  return absl::StartsWith(name, ".") || absl::StartsWith(name, "_");
}

absl::Status AddLocalFiles(const fs::path& path, std::vector<DataFile>& files) {
  std::error_code error;
  const fs::file_status status = fs::status(path, error);
  if (fs::is_directory(status)) {
    for (fs::directory_iterator entry(path, error), end; !error && entry != end;
         entry.increment(error)) {
      if (IsHiddenName(entry->path().filename().string())) continue;
      PARAMO_RETURN_IF_ERROR(AddLocalFiles(entry->path(), files));
    }
  } else {
    files.push_back({path.string(), fs::is_regular_file(status)
                                        ? fs::file_size(path, error)
                                        : 0});
  }
  return error ? ErrnoStatus(error.value(), "opening " + path.string())
               : absl::OkStatus();
}

// The name of an existing file is never treated as a pattern.
absl::Status FindLocalFiles(const std::string& pattern,
                            std::vector<DataFile>& files) {
  std::vector<std::string> paths = {pattern};
  if (std::error_code error; !fs::exists(pattern, error)) {
    if (const size_t end = pattern.find("://"); end != std::string::npos) {
      return absl::InvalidArgumentError(
          absl::StrCat("cannot read data from ", pattern.substr(0, end),
                       ":// URLs; give a local path or s3://BUCKET/PREFIX"));
    }
    glob_t found = {};
    if (::glob(pattern.c_str(), GLOB_BRACE | GLOB_TILDE, nullptr, &found) ==
        0) {
      paths.assign(found.gl_pathv, found.gl_pathv + found.gl_pathc);
    }
    ::globfree(&found);
  }
  for (const std::string& path : paths) {
    PARAMO_RETURN_IF_ERROR(AddLocalFiles(path, files));
  }
  return absl::OkStatus();
}

// As fnmatch, with the {a,b} of glob.
bool MatchesGlob(const std::string& glob, const std::string& path) {
  const size_t close = glob.find('}');
  const size_t open = glob.rfind('{', close);
  if (close == std::string::npos || open == std::string::npos) {
    return ::fnmatch(glob.c_str(), path.c_str(), FNM_PATHNAME | FNM_PERIOD) ==
           0;
  }
  const std::vector<std::string> choices =
      absl::StrSplit(glob.substr(open + 1, close - open - 1), ',');
  return std::ranges::any_of(choices, [&](const std::string& choice) {
    return MatchesGlob(glob.substr(0, open) + choice + glob.substr(close + 1),
                       path);
  });
}

// Whether `glob` names the object, or a folder in which it is not hidden.
bool SelectsObject(const std::string& glob, std::string key) {
  if (key.ends_with('/') || key.ends_with("_$folder$"))
    return false;  // markers
  while (key != glob && !MatchesGlob(glob, key)) {
    const size_t slash = key.rfind('/');
    if (key.empty() || IsHiddenName(key.substr(slash + 1))) return false;
    key.resize(slash == std::string::npos ? 0 : slash);
  }
  return true;
}

absl::Status FindS3Files(absl::string_view location,
                         std::vector<DataFile>& files) {
  auto [bucket, glob] = std::pair<std::string, std::string>(
      absl::StrSplit(location, absl::MaxSplits('/', 1)));
  PARAMO_ASSIGN_OR_RETURN(const std::string url,
                          NormalizeStoreUrl("s3://" + bucket));
  PARAMO_ASSIGN_OR_RETURN(S3Settings settings, LoadS3Settings(ProcessVariable));
  const auto client = std::make_shared<S3Client>(std::move(settings), bucket);
  // One object can be read without the permission to list its bucket.
  if (!glob.empty() && !glob.ends_with('/')) {
    auto head = client->Send({.method = "HEAD", .object = glob});
    if (absl::IsUnavailable(head.status())) return head.status();
    if (uint64_t bytes = 0;
        head.ok() &&
        absl::SimpleAtoi(head->headers["content-length"], &bytes)) {
      files.push_back({absl::StrCat(url, "/", glob), bytes, client});
      return absl::OkStatus();
    }
  }
  while (glob.ends_with('/')) glob.pop_back();
  const std::string folder = glob.empty() ? "" : glob + "/";
  PARAMO_ASSIGN_OR_RETURN(
      const std::vector<BlobInfo> objects,
      ListS3Objects(*client, "", folder.substr(0, glob.find_first_of("*?[{"))));
  for (const BlobInfo& object : objects) {
    if (!SelectsObject(glob, object.key)) continue;
    files.push_back({absl::StrCat(url, "/", object.key), object.bytes, client});
  }
  if (!files.empty()) return absl::OkStatus();
  return absl::NotFoundError(absl::StrCat(
      "s3://", location, ": no such object, and no data files match"));
}

absl::StatusOr<std::vector<DataFile>> FindMatches(const std::string& pattern) {
  std::vector<DataFile> files;
  // Spark and Hadoop write s3a.
  const bool s3 = absl::StartsWithIgnoreCase(pattern, "s3://") ||
                  absl::StartsWithIgnoreCase(pattern, "s3a://");
  PARAMO_RETURN_IF_ERROR(
      s3 ? FindS3Files(pattern.substr(pattern.find('/') + 2), files)
         : FindLocalFiles(pattern, files));
  if (files.empty()) {
    return absl::NotFoundError(pattern + ": the folder has no data files");
  }
  std::ranges::sort(files, {}, &DataFile::path);
  return files;
}

}  // namespace

absl::StatusOr<std::vector<DataFile>> FindDataFiles(
    const std::string& patterns) {
  std::vector<DataFile> files;
  std::set<std::string> seen;
  for (const absl::string_view pattern : absl::StrSplit(patterns, '\n')) {
    PARAMO_ASSIGN_OR_RETURN(auto matches, FindMatches(std::string(pattern)));
    for (DataFile& file : matches) {
      std::error_code error;
      const std::string name =
          file.s3 ? file.path
                  : fs::absolute(file.path, error).lexically_normal().string();
      if (!seen.insert(name).second) {
        return absl::InvalidArgumentError(file.path +
                                          ": the file is named twice");
      }
      files.push_back(std::move(file));
    }
  }
  return files;
}

}  // namespace paramo
