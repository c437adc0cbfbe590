#include "worker/data/files/example_files.h"

#include <algorithm>
#include <iterator>
#include <optional>
#include <set>
#include <span>
#include <utility>

#include "absl/strings/ascii.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/data/files/block_prefetch.h"
#include "worker/data/files/folder_columns.h"
#include "worker/data/files/inspect_files.h"
#include "worker/data/files/line_reader.h"
#include "worker/data/files/s3_reader.h"
#include "worker/data/formats/csv_layout.h"
#include "worker/data/formats/parquet.h"
#include "worker/data/formats/text_examples.h"

namespace paramo {
namespace {

// A block's last row ends behind the block, and finding it takes a few rows.
constexpr uint64_t kRowMarginBytes = uint64_t{16} << 10;

// The end of a block whose file has not been opened.
constexpr uint64_t kAllGroups = UINT64_MAX;
// Such a file is fetched whole up to this size. Its unused columns cost less
// than waiting first for the footer and then for the used columns.
constexpr uint64_t kWholeRequestBytesMax = uint64_t{2} << 20;

bool HasRemoteFile(const std::vector<DataFile>& files) {
  return std::ranges::any_of(
      files, [](const DataFile& file) { return file.s3 != nullptr; });
}

absl::Status AddTextBlocks(const DataFile& file, const ExampleFormat& format,
                           uint64_t target_bytes,
                           const std::shared_ptr<ReportLimit>& limit,
                           std::vector<DataBlock>& blocks) {
  const auto text = std::make_shared<TextExamples>(file, limit);
  uint64_t count = 1;
  if (file.bytes > target_bytes) {
    PARAMO_ASSIGN_OR_RETURN(const bool divisible, text->PrepareRanges(format));
    if (divisible)
      count += (file.bytes - 1) / std::max<uint64_t>(target_bytes, 1);
  }
  for (uint64_t begin = 0; count > 0; --count) {
    const uint64_t bytes = (file.bytes - begin) / count;
    blocks.push_back(
        {file.path, file.bytes, begin, begin + bytes, bytes, file.s3, text});
    if (file.s3 != nullptr) {
      blocks.back().requests = {
          {begin - std::min<uint64_t>(begin, 1),
           std::min(begin + bytes + kRowMarginBytes, file.bytes)}};
    }
    begin += bytes;
  }
  return absl::OkStatus();
}

// A file to test or predict need not have the format of the training data.
absl::StatusOr<bool> IsParquet(const DataFile& file,
                               const ExampleFormat& format) {
  const bool detect = format.detect_parquet || !format.needs_label;
  if (!detect || !format.csv()) return format.parquet;
  if (file.bytes == 0) return false;  // a pipe would lose what is read here
  PARAMO_ASSIGN_OR_RETURN(const auto source, ByteSource::Open(file));
  std::string start(5, '\0');
  PARAMO_RETURN_IF_ERROR(source->Read(0, std::span(start)).status());
  // After the magic number comes a page header or, without rows, the footer.
  return start == "PAR1\x15";
}

absl::Status AddParquetBlocks(const DataFile& file, const ExampleFormat& format,
                              uint64_t target_bytes,
                              std::vector<DataBlock>& blocks) {
  PARAMO_ASSIGN_OR_RETURN(ParquetFile opened, ParquetFile::Open(file));
  PARAMO_ASSIGN_OR_RETURN(const auto group_bytes, opened.GroupBytes(format));
  const size_t first = blocks.size();
  blocks.push_back({file.path, file.bytes, 0, 0, 0, file.s3});
  for (uint64_t group = 0; group < group_bytes.size(); ++group) {
    if (group > 0 && blocks.back().bytes + group_bytes[group] > target_bytes) {
      blocks.push_back({file.path, file.bytes, group, group, 0, file.s3});
    }
    blocks.back().end = group + 1;
    blocks.back().bytes += group_bytes[group];
  }
  // The footers of many small files would take much memory.
  const bool keeps_footer = blocks.size() > first + 1;
  for (size_t i = first; i < blocks.size() && file.s3 != nullptr; ++i) {
    PARAMO_ASSIGN_OR_RETURN(
        auto chunks, opened.ListChunks(format, blocks[i].begin, blocks[i].end));
    blocks[i].requests = PlanRequests(
        std::move(chunks), keeps_footer ? FileRange() : opened.tail());
  }
  if (!keeps_footer) return absl::OkStatus();
  const auto shared = std::make_shared<const ParquetFile>(std::move(opened));
  for (size_t i = first; i < blocks.size(); ++i) blocks[i].parquet = shared;
  return absl::OkStatus();
}

absl::StatusOr<BlockRead> ReadParquetBlock(const DataBlock& block,
                                           const ExampleFormat& format,
                                           const PieceSink& sink) {
  std::shared_ptr<const ParquetFile> file = block.parquet;
  std::optional<BlockPrefetch> prefetch;
  if (block.end == kAllGroups && block.s3 && block.requests.empty()) {
    // The block's reader may be fetching the following files.
    DataBlock own = block;
    own.s3 = block.s3->Fork();
    PARAMO_ASSIGN_OR_RETURN(
        ParquetFile opened,
        ParquetFile::Open({own.path, own.file_bytes, own.s3}));
    PARAMO_ASSIGN_OR_RETURN(auto chunks,
                            opened.ListChunks(format, 0, opened.groups()));
    own.requests = PlanRequests(std::move(chunks));
    prefetch.emplace(std::vector<DataBlock>{own});
    file = std::make_shared<const ParquetFile>(std::move(opened));
  } else if (file == nullptr) {
    PARAMO_ASSIGN_OR_RETURN(
        ParquetFile opened,
        ParquetFile::Open({block.path, block.file_bytes, block.s3}));
    file = std::make_shared<const ParquetFile>(std::move(opened));
  }
  BlockRead read = {block.begin, block.end};
  PARAMO_ASSIGN_OR_RETURN(
      read.bytes_read,
      file->Read(format, block.begin, block.end, sink, read.separators));
  read.types = file->DescribeTypes(format);
  return read;
}

// Returns nothing for a blank file.
absl::StatusOr<std::vector<std::string>> ReadHeader(const DataFile& file,
                                                    ExampleFormat format) {
  PARAMO_ASSIGN_OR_RETURN(const bool parquet, IsParquet(file, format));
  if (parquet) {
    PARAMO_ASSIGN_OR_RETURN(const ParquetFile opened, ParquetFile::Open(file));
    return opened.columns();
  }
  if (format.needs_label || !format.absent_is_missing) {
    format.numeric = format.categorical = format.multi_valued = {};
  }
  format.weight = format.id = format.group = "";
  std::vector<std::string> folders;
  AddFolderColumns(file.path, folders);
  if (std::ranges::contains(folders, format.label)) format.needs_label = false;
  // Without a label to look for, any delimiter fits; the right one splits most.
  std::vector<std::string> names;
  const std::string delimiters = format.delimiters;
  for (size_t i = 0; i < (format.needs_label ? 1 : delimiters.size()); ++i) {
    if (!format.needs_label) format.delimiters = delimiters.substr(i);
    PARAMO_ASSIGN_OR_RETURN(auto source, ByteSource::Open(file));
    PARAMO_ASSIGN_OR_RETURN(LineReader reader,
                            LineReader::Open(std::move(source), UINT64_MAX));
    absl::string_view line;
    auto layout = FindCsvLayout(reader, format, line);
    if (i == 0) PARAMO_RETURN_IF_ERROR(layout.status());
    if (layout.ok() && *layout && (*layout)->names.size() > names.size()) {
      names = std::move((*layout)->names);
    }
  }
  if (!names.empty()) AddFolderColumns(file.path, names);
  for (std::string& name : names) name = NormalizeText(name);
  return names;
}

ExampleFormat FormatOf(const DataBlock& block, ExampleFormat format) {
  format.weight_is_optional |= block.is_test;
  format.skips_group &= !block.is_test;
  return format;
}

std::string ComparableName(const std::string& name) {
  return absl::AsciiStrToLower(StripPadding(NormalizeText(name)));
}

// Returns the feature columns of `format` that are not among `columns`.
std::vector<std::string> ListAbsentColumns(
    const std::vector<std::string>& columns, const ExampleFormat& format) {
  std::set<std::string> known;
  for (const std::string& name : columns) known.insert(ComparableName(name));
  std::vector<std::string> absent;
  for (const auto* names :
       {&format.numeric, &format.categorical, &format.multi_valued}) {
    for (const std::string& name : *names) {
      if (!known.contains(ComparableName(name))) absent.push_back(name);
    }
  }
  return absent;
}

// The last file is usually the newest, which has every column.
bool HasLastFileAllColumns(const std::string& pattern,
                           const ExampleFormat& format) {
  const auto files = FindDataFiles(pattern);
  if (!files.ok() || files->empty() || files->back().bytes == 0) return false;
  const auto columns = ReadHeader(files->back(), format);
  return columns.ok() && ListAbsentColumns(*columns, format).empty();
}

}  // namespace

absl::StatusOr<std::vector<std::string>> ListDataFiles(
    const std::string& pattern) {
  PARAMO_ASSIGN_OR_RETURN(const auto files, FindDataFiles(pattern));
  std::vector<std::string> paths;
  paths.reserve(files.size());
  for (const DataFile& file : files) paths.push_back(file.path);
  return paths;
}

absl::StatusOr<std::vector<std::string>> ReadColumnNames(
    const std::string& pattern, const ExampleFormat& format) {
  if (!format.columns.empty()) return format.columns;
  PARAMO_ASSIGN_OR_RETURN(const auto files, FindDataFiles(pattern));
  std::vector<std::string> all;
  std::set<std::string> known;
  using Names = std::vector<std::string>;
  const auto inspect = [&](size_t index) -> absl::StatusOr<Names> {
    // A pipe would lose what is read here.
    return files[index].bytes == 0 ? Names() : ReadHeader(files[index], format);
  };
  const auto accept = [&](size_t, Names names) {
    std::erase_if(names, [&](const std::string& name) {
      return known.contains(ComparableName(name));
    });
    for (const std::string& name : names) known.insert(ComparableName(name));
    all.insert(all.end(), names.begin(), names.end());
    return absl::OkStatus();
  };
  if (format.absent_is_missing) {
    PARAMO_RETURN_IF_ERROR(
        InspectFiles<Names>("reading the column names", files.size(),
                            HasRemoteFile(files), inspect, accept));
  } else {
    for (size_t index = 0; index < files.size() && all.empty(); ++index) {
      PARAMO_ASSIGN_OR_RETURN(all, inspect(index));
    }
  }
  if (!all.empty()) return all;
  return absl::InvalidArgumentError(
      pattern + ": cannot read the column names of an empty file or a pipe");
}

void WarnOfAbsentColumns(const std::string& pattern, ExampleFormat format) {
  if (!format.absent_is_missing || pattern.empty()) return;
  format.detect_parquet = true;
  if (HasLastFileAllColumns(pattern, format)) return;
  const auto columns = ReadColumnNames(pattern, format);
  if (!columns.ok()) return;  // the reader reports this
  for (const std::string& name : ListAbsentColumns(*columns, format)) {
    const bool hashed = format.needs_label &&
                        format.split == SplitRule::kValues &&
                        !std::ranges::contains(format.added_columns, name);
    LogWarning("%s: no file has the column %s, so all its values are missing%s",
               Readable(pattern, 100), Quoted(name),
               hashed
                   ? ". The column helps to choose the held-out rows; if these "
                     "files repeat rows of earlier runs, held-out figures are "
                     "inflated. A model that starts with data.id avoids this"
                   : "");
  }
}

absl::StatusOr<std::vector<DataBlock>> ListDataBlocks(
    const std::string& pattern, const ExampleFormat& format,
    uint64_t target_bytes) {
  PARAMO_ASSIGN_OR_RETURN(const auto files, FindDataFiles(pattern));
  return DivideIntoBlocks(files, format, target_bytes);
}

absl::StatusOr<std::vector<DataBlock>> DivideIntoBlocks(
    const std::vector<DataFile>& files, const ExampleFormat& format,
    uint64_t target_bytes) {
  using Blocks = std::vector<DataBlock>;
  const auto limit = std::make_shared<ReportLimit>();
  const auto inspect = [&](size_t index) -> absl::StatusOr<Blocks> {
    const DataFile& file = files[index];
    PARAMO_ASSIGN_OR_RETURN(const bool parquet, IsParquet(file, format));
    // As in Spark, a part of no bytes is no error. As text, it has no rows.
    const bool empty_part = file.bytes == 0 && files.size() > 1;
    Blocks blocks;
    PARAMO_RETURN_IF_ERROR(
        parquet && !empty_part
            ? AddParquetBlocks(file, format, target_bytes, blocks)
            : AddTextBlocks(file, format, target_bytes, limit, blocks));
    return blocks;
  };
  Blocks all;
  const auto accept = [&](size_t, Blocks blocks) {
    std::ranges::move(blocks, std::back_inserter(all));
    return absl::OkStatus();
  };
  PARAMO_RETURN_IF_ERROR(InspectFiles<Blocks>("opening the files", files.size(),
                                              HasRemoteFile(files), inspect,
                                              accept));
  return all;
}

std::vector<DataBlock> ListWholeParquetFiles(
    const std::vector<DataFile>& files) {
  const auto limit = std::make_shared<ReportLimit>();
  std::vector<DataBlock> blocks;
  for (const DataFile& file : files) {
    DataBlock& block = blocks.emplace_back(
        DataBlock{file.path, file.bytes, 0, kAllGroups, file.bytes, file.s3});
    if (file.bytes == 0) {  // as in DivideIntoBlocks
      block.text = std::make_shared<TextExamples>(file, limit);
    } else if (file.s3 != nullptr && file.bytes <= kWholeRequestBytesMax) {
      block.requests = {{0, file.bytes}};
    }
  }
  return blocks;
}

absl::StatusOr<std::vector<DataBlock>> ListTestBlocks(
    const std::string& pattern, ExampleFormat format, uint64_t target_bytes) {
  if (pattern.empty()) return std::vector<DataBlock>();
  format.detect_parquet = true;
  format.weight_is_optional = true;
  format.skips_group = false;
  PARAMO_ASSIGN_OR_RETURN(auto blocks,
                          ListDataBlocks(pattern, format, target_bytes));
  for (DataBlock& block : blocks) block.is_test = true;
  return blocks;
}

absl::Status CheckFirstHeader(const std::vector<DataBlock>& blocks,
                              const ExampleFormat& format) {
  const auto first = std::ranges::find_if(
      blocks, [](const DataBlock& block) { return block.file_bytes > 0; });
  // Without a header, the first line is a row, which may be a bad one.
  if (first == blocks.end() || first->text == nullptr || !format.csv() ||
      !format.columns.empty()) {
    return absl::OkStatus();
  }
  PARAMO_ASSIGN_OR_RETURN(
      auto source,
      ByteSource::Open({first->path, first->file_bytes, first->s3}));
  PARAMO_ASSIGN_OR_RETURN(LineReader reader,
                          LineReader::Open(std::move(source), UINT64_MAX));
  absl::string_view line;
  return FindCsvLayout(reader, FormatOf(*first, format), line).status();
}

absl::StatusOr<BlockRead> ReadBlock(const DataBlock& block,
                                    const ExampleFormat& format,
                                    const PieceSink& sink) {
  const ExampleFormat own = FormatOf(block, format);
  std::optional<BlockPrefetch> prefetch;
  if (block.s3 != nullptr && !block.s3->is_expecting()) {
    const DataBlock* const alone[] = {&block};
    prefetch.emplace(alone);
  }
  if (block.text == nullptr) return ReadParquetBlock(block, own, sink);
  return block.text->Read(block.begin, block.end, own, sink);
}

}  // namespace paramo
