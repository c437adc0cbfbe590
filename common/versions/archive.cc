#include "common/versions/archive.h"

#include <algorithm>
#include <iterator>
#include <span>
#include <utility>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "common/base/status.h"

namespace paramo::versions {
namespace {

// The registry file keeps this many of the last versions, moves and versions of
// each alias. Older entries are archived once the file has twice this number.
constexpr size_t kRecent = 16;
// This many small pages are merged, so a listing reads few files.
constexpr size_t kSmallPagesMax = 32;
constexpr size_t kPageVersionsMax = 1024;
constexpr uint64_t kSmallPageEntriesMax = 256;

std::string ArchiveKey(const std::string& name) { return "archive/" + name; }

// A file is named SEQUENCE-ID.KIND after the change that wrote it.
struct Origin {
  uint64_t sequence = 0;
  uint64_t id = 0;
  std::string name;
};

absl::StatusOr<std::vector<Origin>> ListArchive(BlobStore& store) {
  PARAMO_ASSIGN_OR_RETURN(const auto blobs, store.List("archive"));
  std::vector<Origin> files;
  for (const BlobInfo& blob : blobs) {
    Origin file = {.name = blob.key.substr(ArchiveKey("").size())};
    const std::vector<std::string> parts =
        absl::StrSplit(file.name, absl::ByAnyChar("-."));
    if (parts.size() == 3 && absl::SimpleHexAtoi(parts[0], &file.sequence) &&
        absl::SimpleHexAtoi(parts[1], &file.id)) {
      files.push_back(std::move(file));
    }
  }
  return files;
}

absl::StatusOr<RegistryFile> ReadArchiveFile(BlobStore& store,
                                             const std::string& name) {
  if (name.empty()) return RegistryFile();
  PARAMO_ASSIGN_OR_RETURN(const std::string bytes,
                          store.Get(ArchiveKey(name), kRegistryBytesMax));
  auto file = DecodeRegistryFile(bytes);
  PARAMO_RETURN_IF_ERROR(
      Annotate(file.status(), store.UrlOf(ArchiveKey(name))));
  return file;
}

template <typename T>
void Append(std::vector<T>& later, std::vector<T>& to) {
  std::ranges::move(later, std::back_inserter(to));
}

template <typename T>
std::vector<T> TakeAllButLast(size_t count, std::vector<T>& from) {
  const auto end = from.end() - std::min(count, from.size());
  std::vector<T> taken(std::make_move_iterator(from.begin()),
                       std::make_move_iterator(end));
  from.erase(from.begin(), end);
  return taken;
}

absl::StatusOr<VersionList> ReadPages(BlobStore& store,
                                      std::span<const ArchivePage> pages) {
  VersionList all;
  for (const ArchivePage& entry : pages) {
    PARAMO_ASSIGN_OR_RETURN(RegistryFile page,
                            ReadArchiveFile(store, entry.name));
    all.versions.merge(page.list.versions);
    Append(page.list.history, all.history);
    for (auto& [alias, stack] : page.list.aliases) {
      Append(stack, all.aliases[alias]);
    }
  }
  return all;
}

ArchivePage CountEntries(const VersionList& list) {
  ArchivePage page = {.name = "",
                      .versions = list.versions.size(),
                      .moves = list.history.size()};
  for (const auto& [alias, stack] : list.aliases)
    page.rollbacks += stack.size();
  return page;
}

void CountArchived(const std::vector<ArchivePage>& pages, VersionList& list) {
  list.archived_versions = list.archived_rollbacks = 0;
  for (const ArchivePage& page : pages) {
    list.archived_versions += page.versions;
    list.archived_rollbacks += page.rollbacks;
  }
}

// With retention, only the history is archived. Retention needs all versions,
// and already limits their number.
VersionList TakeOldEntries(VersionList& list) {
  VersionList old;
  old.history = TakeAllButLast(kRecent, list.history);
  if (list.keep != 0 || list.versions.empty()) return old;
  std::set<uint64_t> used;
  for (auto& [alias, stack] : list.aliases) {
    if (stack.size() > kRecent) {
      old.aliases[alias] = TakeAllButLast(kRecent, stack);
    }
    used.insert(stack.begin(), stack.end());
  }
  auto next = list.versions.begin();
  for (size_t left = list.versions.size(); left > kRecent; --left) {
    const auto version = next++;
    if (!used.contains(version->first)) {
      old.versions.insert(list.versions.extract(version));
    }
  }
  return old;
}

void DropForgottenHistory(std::vector<ArchivePage>& pages) {
  uint64_t later_moves = 0;
  for (size_t i = pages.size(); i-- > 0;) {
    const ArchivePage page = pages[i];
    if (later_moves >= kHistoryMax && page.versions + page.rollbacks == 0) {
      pages.erase(pages.begin() + static_cast<ptrdiff_t>(i));
    }
    later_moves += page.moves;
  }
}

}  // namespace

absl::Status FindArchive(BlobStore& store, uint64_t sequence,
                         RegistryFile& file) {
  PARAMO_ASSIGN_OR_RETURN(const auto files, ListArchive(store));
  file.index = "";
  for (size_t i = files.size(); i > 0; --i) {
    const Origin& one = files[i - 1];
    // The writer of an index may have lost its race, or been killed.
    if (one.name.ends_with(".index") &&
        (std::ranges::contains(file.commits, one.id) ||
         one.sequence + file.commits.size() <= sequence)) {
      file.index = one.name;
      break;
    }
  }
  PARAMO_ASSIGN_OR_RETURN(const RegistryFile index,
                          ReadArchiveFile(store, *file.index));
  CountArchived(index.pages, file.list);
  return absl::OkStatus();
}

absl::Status AddArchived(BlobStore& store, RegistryFile& file) {
  PARAMO_ASSIGN_OR_RETURN(const RegistryFile index,
                          ReadArchiveFile(store, file.index.value_or("")));
  PARAMO_ASSIGN_OR_RETURN(VersionList old, ReadPages(store, index.pages));
  VersionList& list = file.list;
  list.versions.merge(old.versions);
  Append(list.history, old.history);
  TakeAllButLast(kHistoryMax, list.history = std::move(old.history));
  for (auto& [alias, stack] : list.aliases) {
    std::vector<uint64_t>& earlier = old.aliases[alias];
    // A stored archive may name versions that have since been deleted.
    std::erase_if(earlier,
                  [&](uint64_t n) { return !list.versions.contains(n); });
    Append(stack, earlier);
    TakeAllButLast(kHistoryMax, stack = std::move(earlier));
  }
  CountArchived({}, list);
  return absl::OkStatus();
}

absl::Status ArchiveWriter::Archive(bool is_full, RegistryFile& file) {
  const std::string previous = file.index.value_or("");
  VersionList recent = file.list;
  VersionList old = TakeOldEntries(recent);
  const ArchivePage counts = CountEntries(old);
  if (std::max({counts.versions, counts.rollbacks, counts.moves}) < kRecent &&
      (!is_full || previous.empty())) {
    return absl::OkStatus();
  }
  PARAMO_ASSIGN_OR_RETURN(RegistryFile index,
                          ReadArchiveFile(store_, previous));
  needed_.insert(previous);
  for (const ArchivePage& page : index.pages) needed_.insert(page.name);
  if (is_full) index.pages.clear();
  PARAMO_RETURN_IF_ERROR(AppendPages(std::move(old), index.pages));
  PARAMO_RETURN_IF_ERROR(MergeSmallPages(index.pages));
  DropForgottenHistory(index.pages);
  PARAMO_ASSIGN_OR_RETURN(file.index, Write("index", index));
  needed_.insert(*file.index);
  for (const ArchivePage& page : index.pages) needed_.insert(page.name);
  file.list = std::move(recent);
  CountArchived(index.pages, file.list);
  return absl::OkStatus();
}

// The first page gets the moves and the aliases.
absl::Status ArchiveWriter::AppendPages(VersionList old,
                                        std::vector<ArchivePage>& pages) {
  auto rest = std::exchange(old.versions, {});
  while (!rest.empty() || !old.history.empty() || !old.aliases.empty()) {
    RegistryFile page = {
        .commits = {}, .list = std::exchange(old, {}), .is_page = true};
    while (!rest.empty() && page.list.versions.size() < kPageVersionsMax) {
      page.list.last_number = rest.begin()->first;
      page.list.versions.insert(rest.extract(rest.begin()));
    }
    ArchivePage& entry = pages.emplace_back(CountEntries(page.list));
    PARAMO_ASSIGN_OR_RETURN(entry.name,
                            Write(absl::StrCat("page", written_.size()), page));
  }
  return absl::OkStatus();
}

absl::Status ArchiveWriter::MergeSmallPages(std::vector<ArchivePage>& pages) {
  if (pages.size() < kSmallPagesMax) return absl::OkStatus();
  const auto last = std::span(pages).last(kSmallPagesMax);
  if (std::ranges::any_of(last, [](const ArchivePage& page) {
        return page.versions + page.rollbacks + page.moves >
               kSmallPageEntriesMax;
      })) {
    return absl::OkStatus();
  }
  PARAMO_ASSIGN_OR_RETURN(VersionList merged, ReadPages(store_, last));
  pages.resize(pages.size() - kSmallPagesMax);
  return AppendPages(std::move(merged), pages);
}

absl::StatusOr<std::string> ArchiveWriter::Write(const std::string& kind,
                                                 const RegistryFile& file) {
  std::string name = absl::StrCat(absl::Hex(sequence_, absl::kZeroPad16), "-",
                                  absl::Hex(id_, absl::kZeroPad16), ".", kind);
  written_.push_back(name);
  // A repeated upload can find its own file.
  absl::Status put = store_.Put(ArchiveKey(name), EncodeRegistryFile(file));
  if (!absl::IsAlreadyExists(put)) PARAMO_RETURN_IF_ERROR(put);
  return name;
}

// No other change up to this one can still be committed. The previous archive
// stays, so that deleting a damaged registry file undoes this change.
void ArchiveWriter::OnCommitted() {
  if (written_.empty()) return;
  for (const Origin& file :
       ListArchive(store_).value_or(std::vector<Origin>())) {
    if (file.sequence > sequence_ || needed_.contains(file.name)) continue;
    store_.Delete(ArchiveKey(file.name)).IgnoreError();
  }
}

void ArchiveWriter::OnLost() {
  for (const std::string& name : written_) {
    store_.Delete(ArchiveKey(name)).IgnoreError();
  }
}

}  // namespace paramo::versions
