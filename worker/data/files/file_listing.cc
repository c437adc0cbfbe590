// The functions of byte_source.h that list files.
#include <glob.h>

#include <algorithm>
#include <filesystem>
#include <map>
#include <optional>
#include <set>
#include <utility>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "common/base/status.h"
#include "common/blob/s3_client.h"
#include "common/blob/s3_store.h"
#include "worker/data/files/byte_source.h"
#include "worker/data/files/inspect_files.h"
#include "worker/data/files/lake_tables.h"
#include "worker/data/files/line_reader.h"
#include "worker/data/files/path_pattern.h"
#include "worker/data/files/s3_location.h"
#include "worker/data/phase_progress.h"

namespace paramo {
namespace {

namespace fs = std::filesystem;

using FilesByPath = std::map<std::string, DataFile>;
using Names = std::vector<std::string>;
using Refusals = std::set<std::string>;

constexpr char kListing[] = "listing the files";
constexpr uint64_t kFileListBytesMax = uint64_t{256} << 20;

absl::Status OpeningStatus(std::error_code error, const std::string& path) {
  return error ? ErrnoStatus(error.value(), "opening " + path)
               : absl::OkStatus();
}

absl::Status ExplainNoMatch(absl::Status error, const std::string& pattern) {
  if (!absl::IsNotFound(error) ||
      pattern.find_first_of("*?[") == std::string::npos) {
    return error;
  }
  return absl::NotFoundError(absl::StrCat(
      error.message(), "; wildcards skip names that start with `_` or `.`"));
}

Names ListLocalFolder(const std::string& folder, std::error_code& error) {
  Names names;
  for (fs::directory_iterator entry(folder + ".", error), end;
       !error && entry != end; entry.increment(error)) {
    names.push_back(entry->path().filename().string());
  }
  return names;
}

absl::Status AddLocalFile(const std::string& path, FilesByPath& files) {
  std::error_code error;
  const bool regular = fs::is_regular_file(fs::status(path, error));
  files[path] = {path, regular ? fs::file_size(path, error) : 0};
  return OpeningStatus(error, path);
}

absl::Status WalkLocalFolder(const PathPattern& pattern,
                             const PathPattern::State& state,
                             const std::string& folder, PhaseProgress& progress,
                             FilesByPath& files) {
  std::error_code error;
  const Names names = ListLocalFolder(folder, error);
  if (error == std::errc::no_such_file_or_directory) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(OpeningStatus(error, folder));
  for (const std::string& name : names) {
    const PathPattern::State next = pattern.Enter(state, name);
    if (next.empty()) continue;
    const std::string path = folder + name;
    if (fs::is_directory(path, error)) {
      PARAMO_RETURN_IF_ERROR(
          WalkLocalFolder(pattern, next, path + "/", progress, files));
    } else if (error == std::errc::too_many_symbolic_link_levels) {
      return OpeningStatus(error, path);
    } else if (pattern.Accepts(next)) {
      PARAMO_RETURN_IF_ERROR(AddLocalFile(path, files));
    }
    PARAMO_RETURN_IF_ERROR(progress.Advance(files.size()));
  }
  return absl::OkStatus();
}

// A link to a folder may lead into a table. Links to files select those files.
void NoteLocalTables(const FilesByPath& files, Refusals* refusals) {
  if (refusals == nullptr) return;
  std::error_code error;
  LakeTableCheck tables("/", [&](const std::string& folder) {
    return ListLocalFolder(absl::StrCat("/", folder), error);
  });
  std::set<fs::path> folders;
  for (const auto& [path, file] : files) {
    folders.insert(fs::absolute(path, error).parent_path());
  }
  for (const fs::path& folder : folders) {
    tables.Check(fs::canonical(folder, error).relative_path().string() + "/",
                 *refusals);
  }
}

// Resolves ~, ~USER and file:.
std::string LocalPathOf(std::string path) {
  if (path.starts_with("file:///")) return path.substr(7);
  if (path.starts_with("file:/") && path[6] != '/') return path.substr(5);
  if (!path.starts_with('~')) return path;
  const std::string user = path.substr(0, path.find('/'));
  glob_t found = {};
  if (::glob(user.c_str(), GLOB_TILDE_CHECK, nullptr, &found) == 0) {
    path.replace(0, user.size(), found.gl_pathv[0]);
  }
  ::globfree(&found);
  return path;
}

// The name of an existing file is never treated as a pattern.
absl::Status FindLocalFiles(std::string path, Refusals* refusals,
                            FilesByPath& files) {
  const auto walk = [&](const PathPattern& pattern) {
    PhaseProgress progress(kListing, "files");
    return WalkLocalFolder(pattern, pattern.Start(), pattern.root(), progress,
                           files);
  };
  std::error_code error;
  if (!fs::exists(path, error)) path = LocalPathOf(path);
  if (fs::is_directory(path, error)) {
    PARAMO_RETURN_IF_ERROR(walk(PathPattern::Folder(path)));
    NoteLocalTables(files, refusals);
    return absl::OkStatus();
  }
  if (fs::exists(path, error)) return AddLocalFile(path, files);
  if (const size_t end = path.find("://"); end != std::string::npos) {
    return absl::InvalidArgumentError(
        absl::StrCat("cannot read data from ", path.substr(0, end),
                     ":// URLs; give a local path or s3://BUCKET/PREFIX"));
  }
  PARAMO_ASSIGN_OR_RETURN(const Names globs, ExpandBraces(path));
  for (const std::string& glob : globs) {
    if (glob.empty()) continue;
    PARAMO_RETURN_IF_ERROR(walk(PathPattern::Parse(glob)));
  }
  NoteLocalTables(files, refusals);
  // Without a match, opening the path says what is wrong.
  if (!files.empty()) return absl::OkStatus();
  return ExplainNoMatch(AddLocalFile(path, files), path);
}

// `objects` is sorted.
Names NamesBelow(const std::vector<BlobInfo>& objects,
                 const std::string& folder) {
  Names names;
  for (auto at = std::ranges::lower_bound(objects, folder, {}, &BlobInfo::key);
       at != objects.end() && at->key.starts_with(folder); ++at) {
    names.push_back(at->key.substr(folder.size()));
  }
  return names;
}

// Lists one page. A policy may forbid listing above the data.
Names ProbeS3Folder(S3Client& client, const std::string& folder) {
  const auto page = client.Send(
      {.method = "GET", .query = {{"list-type", "2"}, {"prefix", folder}}});
  std::vector<BlobInfo> objects;
  if (!page.ok() || !ParseS3Listing(page->body, "", objects).ok()) return {};
  return NamesBelow(objects, folder);
}

absl::Status AddS3Matches(const S3Location& at, const PathPattern& pattern,
                          Refusals* refusals, FilesByPath& files) {
  const std::string prefix = pattern.Prefix();
  PhaseProgress progress(kListing, "files");
  const auto advance = [&](size_t count) { return progress.Advance(count); };
  PARAMO_ASSIGN_OR_RETURN(const auto objects,
                          ListS3Objects(*at.client, "", prefix, advance));
  LakeTableCheck tables(at.origin, [&](const std::string& folder) {
    if (folder.starts_with(prefix)) return NamesBelow(objects, folder);
    return ProbeS3Folder(*at.client, folder);
  });
  for (const BlobInfo& object : objects) {
    if (!pattern.Selects(object.key)) continue;
    if (refusals != nullptr) {
      tables.Check(object.key, *refusals);
    }
    const std::string url = at.origin + object.key;
    files[url] = {url, object.bytes, at.reader};
  }
  return absl::OkStatus();
}

// Returns nothing unless an object has exactly this name. One object can be
// read without the permission to list its bucket.
absl::StatusOr<std::optional<DataFile>> FindS3Object(const S3Location& at) {
  const std::string url = at.origin + at.key;
  if (url.ends_with('/')) return std::nullopt;
  auto head = at.client->Send({.method = "HEAD", .object = at.key});
  if (absl::IsUnavailable(head.status())) return head.status();
  uint64_t bytes = 0;
  if (head.ok() && absl::SimpleAtoi(head->headers["content-length"], &bytes)) {
    return DataFile{url, bytes, at.reader};
  }
  return std::nullopt;
}

absl::Status FindS3Files(const S3Location& at, Refusals* refusals,
                         FilesByPath& files) {
  const std::string url = at.origin + at.key;
  PARAMO_ASSIGN_OR_RETURN(const auto object, FindS3Object(at));
  if (object.has_value()) {
    files[url] = *object;
    return absl::OkStatus();
  }
  if (at.key.find_first_of("*?[{") != std::string::npos) {
    PARAMO_ASSIGN_OR_RETURN(const Names globs, ExpandBraces(at.key));
    for (const std::string& glob : globs) {
      PARAMO_RETURN_IF_ERROR(
          AddS3Matches(at, PathPattern::Parse(glob), refusals, files));
    }
  }
  if (files.empty()) {
    PARAMO_RETURN_IF_ERROR(
        AddS3Matches(at, PathPattern::Folder(at.key), refusals, files));
  }
  if (!files.empty()) return absl::OkStatus();
  return ExplainNoMatch(
      absl::NotFoundError(url + ": no such object, and no data files match"),
      at.key);
}

// The same for all paths of one file, also through links.
std::string ResolvedNameOf(const DataFile& file) {
  if (file.s3 != nullptr) return file.path;
  std::error_code error;
  const fs::path resolved = fs::canonical(file.path, error);
  return error ? file.path : resolved.string();  // a pipe has no such name
}

// Collects the files of several patterns.
class Listing {
 public:
  // Only a listing that has `refusals` spends requests on finding them.
  explicit Listing(Refusals* refusals = nullptr) : refusals_(refusals) {}

  absl::Status AddLines(const std::string& patterns) {
    const Names lines = absl::StrSplit(patterns, '\n');
    for (const std::string& line : lines) {
      std::error_code error;
      const bool list = line.starts_with('@') && !fs::exists(line, error);
      PARAMO_RETURN_IF_ERROR(list ? AddList(line.substr(1)) : AddPattern(line));
    }
    return absl::OkStatus();
  }

  absl::Status AddPattern(const std::string& pattern) {
    PARAMO_ASSIGN_OR_RETURN(FilesByPath matches, Find(pattern));
    for (auto& [path, file] : matches) {
      PARAMO_RETURN_IF_ERROR(AddFile(std::move(file)));
    }
    return absl::OkStatus();
  }

  absl::Status AddList(const std::string& path) {
    Listing own;
    PARAMO_RETURN_IF_ERROR(own.AddPattern(path));
    // The list is read several times, which a pipe does not allow.
    if (own.files_.size() > 1 || own.files_[0].bytes == 0) return NoList(path);
    PARAMO_ASSIGN_OR_RETURN(auto source, ByteSource::Open(own.files_[0]));
    PARAMO_ASSIGN_OR_RETURN(
        auto reader, LineReader::Open(std::move(source), kFileListBytesMax));
    std::vector<ListLine> lines;
    for (absl::string_view line;;) {
      PARAMO_ASSIGN_OR_RETURN(const bool more, reader.Next(line));
      if (!more) break;
      line = absl::StripAsciiWhitespace(line);
      if (line.empty()) continue;
      ListLine& added =
          lines.emplace_back(ListLine{std::string(line), reader.line()});
      if (!IsS3Url(added.pattern)) continue;
      // AddPattern reports an error.
      if (auto at = buckets_.Locate(added.pattern); at.ok()) added.at = *at;
    }
    return lines.empty() ? NoList(path) : AddListLines(path, lines);
  }

  std::vector<DataFile> Take() { return std::move(files_); }

 private:
  struct ListLine {
    std::string pattern;
    size_t number = 0;
    std::optional<S3Location> at = {};
  };

  absl::Status AddFile(DataFile file) {
    std::error_code error;
    const std::string name =
        file.s3 ? file.path
                : fs::absolute(file.path, error).lexically_normal().string();
    if (!seen_.insert(name).second) {
      return absl::InvalidArgumentError(file.path +
                                        ": the file is named twice");
    }
    files_.push_back(std::move(file));
    return absl::OkStatus();
  }

  // The list of a lake table names thousands of objects.
  absl::Status AddListLines(const std::string& path,
                            const std::vector<ListLine>& lines) {
    using Object = std::optional<DataFile>;
    const auto locate = [&](const absl::Status& status, size_t index) {
      return Annotate(status, absl::StrCat(path, ":", lines[index].number));
    };
    const auto inspect = [&](size_t index) -> absl::StatusOr<Object> {
      if (!lines[index].at.has_value()) return std::nullopt;
      auto object = FindS3Object(*lines[index].at);
      return object.ok() ? object : locate(object.status(), index);
    };
    const auto accept = [&](size_t index, Object object) {
      const absl::Status added = object.has_value()
                                     ? AddFile(*std::move(object))
                                     : AddPattern(lines[index].pattern);
      return locate(added, index);
    };
    const bool is_remote = std::ranges::any_of(
        lines, [](const ListLine& line) { return line.at.has_value(); });
    return InspectFiles<Object>(kListing, lines.size(), is_remote, inspect,
                                accept);
  }

  static absl::Status NoList(const std::string& path) {
    return absl::InvalidArgumentError(
        path + ": expected a regular file that lists at least one data file");
  }

  absl::StatusOr<FilesByPath> Find(const std::string& pattern) {
    FilesByPath matches;
    if (IsS3Url(pattern)) {
      PARAMO_ASSIGN_OR_RETURN(const S3Location at, buckets_.Locate(pattern));
      PARAMO_RETURN_IF_ERROR(FindS3Files(at, refusals_, matches));
    } else {
      PARAMO_RETURN_IF_ERROR(FindLocalFiles(pattern, refusals_, matches));
    }
    if (!matches.empty()) return matches;
    return absl::NotFoundError(pattern + ": the folder has no data files");
  }

  Refusals* const refusals_;
  S3Buckets buckets_;
  std::set<std::string> seen_;
  std::vector<DataFile> files_;
};

}  // namespace

absl::StatusOr<std::vector<DataFile>> FindDataFiles(
    const std::string& patterns) {
  Listing listing;
  PARAMO_RETURN_IF_ERROR(listing.AddLines(patterns));
  return listing.Take();
}

absl::StatusOr<std::vector<DataFile>> FindTrainingFiles(
    const std::string& patterns, const std::string& test_patterns) {
  PARAMO_ASSIGN_OR_RETURN(auto files, FindDataFiles(patterns));
  if (test_patterns.empty()) return files;
  PARAMO_ASSIGN_OR_RETURN(const auto tests, FindDataFiles(test_patterns));
  std::set<std::string> test_names;
  for (const DataFile& file : tests) test_names.insert(ResolvedNameOf(file));
  std::erase_if(files, [&](const DataFile& file) {
    return test_names.contains(ResolvedNameOf(file));
  });
  if (!files.empty()) return files;
  return absl::InvalidArgumentError(
      "data.test_file names all files of data.file, and test files are never "
      "trained; name other files, or remove data.test_file to hold out one row "
      "in 20");
}

absl::Status CheckNoLakeTable(const std::string& patterns) {
  if (patterns.empty()) return absl::OkStatus();
  Refusals refusals;
  Listing(&refusals).AddLines(patterns).IgnoreError();
  return refusals.empty() ? absl::OkStatus()
                          : absl::InvalidArgumentError(*refusals.begin());
}

}  // namespace paramo
