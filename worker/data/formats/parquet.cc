#include "worker/data/formats/parquet.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <numeric>
#include <span>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/status.h"
#include "common/cuda/module.h"
#include "common/features/cell_values.h"
#include "common/features/date_cells.h"
#include "common/features/list_cells.h"
#include "common/text/feature_key.h"
#include "common/text/unicode.h"
#include "worker/data/files/folder_columns.h"
#include "worker/data/formats/group_key.h"
#include "worker/data/formats/label_check.h"
#include "worker/data/formats/parquet_module.h"

namespace paramo {
namespace {

constexpr ModuleAdvice kParquetAdvice = {
    "-DPARAMO_PARQUET=ON (docs/start/install.md)",
    "install that release of Apache Arrow, as with `pip install "
    "paramo[parquet]`, or add its directory to LD_LIBRARY_PATH"};

ParquetInput InputOf(ByteSource& source) {
  // A second request would take longer than these bytes.
  constexpr size_t kRemoteFooterGuessBytes = size_t{64} << 10;
  ParquetInput input = {source.size(),
                        [&source](uint64_t offset, std::span<char> out) {
                          return source.Read(offset, out);
                        }};
  if (source.remote()) input.footer_guess_bytes = kRemoteFooterGuessBytes;
  return input;
}

absl::Status ExplainUnsupported(const std::string& path, absl::Status status) {
  if (!absl::IsUnimplemented(status)) return status;
  return absl::InvalidArgumentError(absl::StrCat(
      path, ": Apache Arrow does not support a type or encoding of this file (",
      Readable(status.message(), 200), "); cast or omit that column"));
}

// `status` is what Arrow says about the file's footer.
absl::Status ExplainFooter(ByteSource& source, const absl::Status& status) {
  if (!absl::IsDataLoss(status))
    return ExplainUnsupported(source.path(), status);
  std::string magic(4, '\0');
  PARAMO_RETURN_IF_ERROR(source.Read(0, std::span(magic)).status());
  if (magic == "PAR1") {
    return absl::DataLossError(absl::StrCat(
        source.path(), ": the Parquet file is damaged or incomplete (",
        Readable(status.message(), 200), ")"));
  }
  return absl::InvalidArgumentError(absl::StrCat(
      source.path(),
      magic == "PARE" ? ": encrypted Parquet files are not supported"
                      : ": not a Parquet file; unpack it if it is compressed, "
                        "and set data.format to csv if it is text"));
}

uint32_t TraitsOfType(const ParquetField& field) {
  absl::string_view type = field.type;
  uint32_t traits = 0;
  if (field.shape == ParquetField::Shape::kList) {  // list<element: TYPE>
    type = type.substr(std::min(type.rfind(": ") + 2, type.size()));
    traits = ColumnProfile::kList;
  }
  if (absl::StartsWith(type, "decimal")) traits |= ColumnProfile::kDecimal;
  if (absl::StartsWith(type, "duration")) traits |= ColumnProfile::kDuration;
  if (absl::StartsWith(type, "float")) traits |= ColumnProfile::kFloat32;
  return traits;
}

}  // namespace

// Turns batches of columns into examples. It parses or hashes each distinct
// text of a batch once. Borrows its arguments.
class ParquetFile::RowBuilder final : public Position {
 public:
  RowBuilder(const ParquetFile& file, const ExampleFormat& format)
      : file_(file),
        format_(format),
        labels_(format),
        separators_(format.multi_valued.size()) {}

  // Finds the job's columns in the file.
  absl::Status Locate() {
    for (const auto& [names, role] :
         {std::pair(&format_.numeric, kNumeric),
          std::pair(&format_.categorical, kCategory),
          std::pair(&format_.multi_valued, kCategories)}) {
      for (const std::string& name : *names) {
        PARAMO_RETURN_IF_ERROR(Add(name, role));
      }
    }
    for (size_t field = 0; const DateOrder order : ListDateOrders(format_)) {
      columns_[field++].date_order = order;
    }
    if (!format_.needs_label) {
      return format_.id.empty() ? absl::OkStatus() : Add(format_.id, kId);
    }
    PARAMO_RETURN_IF_ERROR(Add(format_.label, kLabel));
    if (!format_.split_id.empty() && Find(format_.split_id).size() == 1) {
      PARAMO_RETURN_IF_ERROR(Add(format_.split_id, kId));
    }
    if (format_.reads_group()) {
      PARAMO_RETURN_IF_ERROR(Add(format_.group, kGroup));
    }
    if (format_.weight.empty() ||
        (format_.weight_is_optional && Find(format_.weight).empty())) {
      return absl::OkStatus();
    }
    return Add(format_.weight, kWeight);
  }

  const std::vector<ParquetRequest>& requests() const { return requests_; }
  const ColumnProfiles& types() const { return types_; }
  const ColumnSeparators& separators() const { return separators_; }
  // Sets the rows of the file that Emit will get.
  void SetRows(uint64_t first, uint64_t count) {
    row_ = first_row_ = first;
    rows_ = count;
  }

  absl::Status Emit(size_t rows, std::span<const ParquetValues> batch,
                    const PieceSink& sink) {
    const ParquetValues* next = batch.data();
    for (Column& column : columns_) {
      if (column.constant.texts.empty()) {
        column.values = next++;
      } else {
        column.constant.codes.assign(rows, 0);
        column.values = &column.constant;
      }
    }
    sink.threads.ForEach(columns_.size(),
                         [&](size_t field) { ConvertTexts(field); });
    const size_t round = 2 * sink.threads.count() * kPieceRows;
    for (size_t first = 0; first < rows; first += round) {
      PARAMO_RETURN_IF_ERROR(
          EmitRows(first, std::min(round, rows - first), sink));
    }
    return absl::OkStatus();
  }

  const std::string& path() const override { return file_.file_.path; }
  size_t line() const override { return row_; }
  absl::Status Error(absl::string_view problem) const override {
    return absl::InvalidArgumentError(
        absl::StrCat(path(), ": row ", row_, ": ", problem));
  }

 private:
  enum Role { kNumeric, kCategory, kCategories, kLabel, kWeight, kId, kGroup };

  struct Column {
    absl::string_view name;
    Role role = kNumeric;
    uint64_t key = 0;
    DateOrder date_order = DateOrder::kUnknown;
    ParquetValues constant;  // of a partition or an absent column
    const ParquetValues* values = nullptr;
    // By code. A number is NaN if missing, and infinite if malformed, as
    // is the text of a malformed list.
    std::vector<double> numbers;
    std::vector<uint64_t> keys;
    // For kCategories: items[first_item[code]] up to that of the next code.
    std::vector<Feature> items;
    std::vector<size_t> first_item;
    std::vector<uint64_t> row_keys;  // for kCategory
  };

  static constexpr size_t kPieceRows = 1024;
  struct Piece {
    std::unique_ptr<ExamplePiece> examples;
    size_t begin = 0;  // its rows in the batch
    size_t end = 0;
    std::vector<std::pair<size_t, BadRow>> bad_rows;  // by row in the batch
  };

  absl::Status EmitRows(size_t first, size_t rows, const PieceSink& sink) {
    pieces_.resize((rows + kPieceRows - 1) / kPieceRows);
    sink.threads.ForRanges(rows, kPieceRows, [&](size_t begin, size_t end) {
      Piece& piece = pieces_[begin / kPieceRows];
      if (piece.examples == nullptr) piece.examples = sink.make_piece();
      piece.begin = first + begin;
      piece.end = first + end;
      piece.bad_rows.clear();
      piece.examples->Clear();
      AddRows(piece);
      piece.examples->Seal();
    });
    for (const Piece& piece : pieces_) PARAMO_RETURN_IF_ERROR(Deliver(piece));
    return absl::OkStatus();
  }

  void AddRows(Piece& piece) const {
    Example example;
    if (!format_.needs_label) example.cells.resize(format_.fields());
    for (size_t row = piece.begin; row < piece.end; ++row) {
      example.features.clear();
      const Column* invalid = nullptr;
      for (uint32_t field = 0; field < columns_.size(); ++field) {
        if (AddCell(field, row, example) || invalid != nullptr) continue;
        invalid = &columns_[field];
      }
      if (invalid != nullptr) {
        piece.bad_rows.emplace_back(row, ExplainCell(*invalid, row, example));
        piece.bad_rows.back().second.id = std::string(example.id);
        continue;
      }
      for (size_t field = 0; field < example.cells.size(); ++field) {
        example.cells[field] = FirstText(*columns_[field].values, row);
      }
      piece.examples->Add(example);
    }
  }

  absl::Status Deliver(const Piece& piece) {
    auto bad = piece.bad_rows.begin();
    for (size_t row = piece.begin, index = 0; row < piece.end; ++row) {
      ++row_;
      if (bad == piece.bad_rows.end() || bad->first != row) {
        PARAMO_RETURN_IF_ERROR(piece.examples->Accept(index++, *this));
      } else if (format_.max_bad_rows.allows_any()) {
        PARAMO_RETURN_IF_ERROR(piece.examples->Skip(bad++->second, *this));
      } else {
        return Error(bad->second.problem + kBadRowAdvice);
      }
    }
    return piece.examples->Finish(1.0 * (row_ - first_row_) / rows_);
  }

  // An exact name is preferred to one that differs in case.
  std::vector<size_t> Find(const std::string& name) const {
    const std::vector<std::string>& names = file_.columns_;
    const std::string normal = NormalizeText(name);
    std::vector<size_t> matches;
    for (size_t i = 0; i < names.size(); ++i) {
      if (names[i] == name) matches.push_back(i);
    }
    const bool exact = !matches.empty();
    for (size_t i = 0; i < names.size() && !exact; ++i) {
      if (absl::EqualsIgnoreCase(StripPadding(NormalizeText(names[i])),
                                 normal)) {
        matches.push_back(i);
      }
    }
    return matches;
  }

  bool typed() const { return format_.reading_version >= 2; }

  absl::Status Add(const std::string& name, Role role) {
    const std::vector<size_t> matches = Find(name);
    const bool absent = matches.empty() && role <= kCategories;
    if (matches.size() != 1 && !(absent && format_.absent_is_missing)) {
      return absl::InvalidArgumentError(absl::StrCat(
          path(), ": the file has ", matches.empty() ? "no" : "more than one",
          " column ", Quoted(name), "; its columns are ",
          Readable(absl::StrJoin(file_.columns_, ", "), 300),
          absent ? kAbsentColumnAdvice : ""));
    }
    Column& column = columns_.emplace_back();
    column.name = name;
    column.role = role;
    column.key = ColumnKey(name, format_.key_version);
    if (absent) {
      column.constant.texts = {""};
      return absl::OkStatus();
    }
    const size_t index = matches[0];
    const std::vector<ParquetField>& fields = file_.footer_->fields();
    if (index >= fields.size()) {
      column.constant.texts = {file_.partition_values_[index - fields.size()]};
      column.constant.strings = true;
      return absl::OkStatus();
    }
    requests_.push_back({index, role == kNumeric || role == kWeight, typed()});
    const ParquetField& field = fields[index];
    if (role <= kCategories && typed()) {
      types_[column.key].traits = TraitsOfType(field);
      if (role == kNumeric && (field.type.starts_with("timestamp") ||
                               field.type.starts_with("date"))) {
        types_[column.key].traits |= ColumnProfile::kTime;
      }
    }
    const bool list = field.shape == ParquetField::Shape::kList;
    if (field.shape == ParquetField::Shape::kValue ||
        (list && role == kCategories)) {
      return absl::OkStatus();
    }
    return absl::InvalidArgumentError(absl::StrCat(
        path(), ": column ", Quoted(name), " has the type ",
        Readable(field.type, 100),
        list ? "; only data.multi_valued takes lists"
             : "; only single values and lists of them can be read"));
  }

  void ConvertTexts(uint32_t field) {
    Column& column = columns_[field];
    column.numbers.clear();
    column.keys.clear();
    column.items.clear();
    column.first_item.assign(1, 0);
    const int version = format_.key_version;
    const bool literal = typed() && column.values->strings;
    for (const absl::string_view text : column.values->texts) {
      if (column.role == kCategory) {
        column.keys.push_back(CellKey(column.key, text, version, literal));
      } else if (column.role == kGroup) {
        column.keys.push_back(GroupKey(text, literal));
      } else if (column.role == kCategories) {
        const absl::string_view cell = StripPadding(text);
        if (column.values->offsets.empty()) {
          const bool is_valid = AppendItems(cell, column.key, field, format_,
                                            column.items, literal);
          column.numbers.push_back(is_valid ? 0 : INFINITY);
        } else if (!IsMissingCell(cell, literal)) {
          column.items.push_back(
              {CellKey(column.key, cell, version, literal), 1, field});
        }
        column.first_item.push_back(column.items.size());
      } else if (column.role == kNumeric || column.role == kWeight) {
        const absl::string_view cell = StripPadding(text);
        float number = 0;
        column.numbers.push_back(IsMissingNumber(cell) ? NAN
                                 : ParseNumberCell(cell,
                                                   /*decimal_comma=*/false,
                                                   number, column.date_order)
                                     ? number
                                     : INFINITY);
      }
    }
    if (column.role == kCategories) CountSeparators(field);
    if (column.role != kCategory) return;
    // The keys of one column fit in the cache, but not those of all columns.
    column.row_keys.resize(column.values->codes.size());
    std::ranges::transform(column.values->codes, column.row_keys.begin(),
                           [&](uint32_t code) { return column.keys[code]; });
  }

  void CountSeparators(uint32_t field) {
    const ParquetValues& values = *columns_[field].values;
    if (!values.offsets.empty()) return;  // a list needs no separator
    std::vector<uint64_t> uses(values.texts.size());
    for (const uint32_t code : values.codes) ++uses[code];
    SeparatorCounts& counts = separators_[field - format_.numeric.size() -
                                          format_.categorical.size()];
    for (size_t code = 0; code < uses.size(); ++code) {
      counts.Observe(StripPadding(values.texts[code]), format_, uses[code]);
    }
  }

  static absl::string_view FirstText(const ParquetValues& values, size_t row) {
    if (!values.numbers.empty()) return "";
    if (values.offsets.empty()) return values.texts[values.codes[row]];
    const uint32_t first = values.offsets[row];
    return values
        .texts[first < values.offsets[row + 1] ? values.codes[first] : 0];
  }

  static double NumberAt(const Column& column, size_t row) {
    const ParquetValues& values = *column.values;
    return values.numbers.empty() ? column.numbers[values.codes[row]]
                                  : values.numbers[row];
  }

  // Returns false if the cell is invalid.
  bool AddCell(uint32_t field, size_t row, Example& example) const {
    constexpr double kMax = std::numeric_limits<float>::max();
    const Column& column = columns_[field];
    const ParquetValues& values = *column.values;
    switch (column.role) {
      case kNumeric: {
        const double number = NumberAt(column, row);
        if (!(std::abs(number) <= kMax)) return std::isnan(number);
        example.features.emplace_back() = {column.key,
                                           static_cast<float>(number), field};
        return true;
      }
      case kCategory:
        example.features.emplace_back() = {column.row_keys[row], 1, field};
        return true;
      case kCategories:
        AddCategories(field, row, example.features);
        return !values.offsets.empty() ||
               column.numbers[values.codes[row]] == 0;
      case kLabel:
        example.label = StripPadding(values.texts[values.codes[row]]);
        return !LacksLabel(column, example) && labels_.Accepts(example.label);
      case kWeight: {
        const double number = NumberAt(column, row);
        if (!(number >= 0 && number <= kMax)) return false;
        example.weight = static_cast<float>(number);
        return true;
      }
      case kGroup:
        example.group = column.keys[values.codes[row]];
        return true;
      case kId:
        example.id = values.texts[values.codes[row]];
        return true;
    }
    return false;
  }

  void AddCategories(uint32_t field, size_t row,
                     std::vector<Feature>& features) const {
    const Column& column = columns_[field];
    const ParquetValues& values = *column.values;
    const size_t first = features.size();
    const bool list = !values.offsets.empty();
    const size_t end = list ? values.offsets[row + 1] : row + 1;
    for (size_t i = list ? values.offsets[row] : row; i < end; ++i) {
      const uint32_t code = values.codes[i];
      features.insert(features.end(),
                      column.items.data() + column.first_item[code],
                      column.items.data() + column.first_item[code + 1]);
    }
    if (list) SortItems(first, features);
  }

  bool LacksLabel(const Column& column, const Example& example) const {
    return IsMissingCell(example.label, typed() && column.values->strings);
  }

  BadRow ExplainCell(const Column& column, size_t row,
                     const Example& example) const {
    const ParquetValues& values = *column.values;
    const std::string where = " in column " + Quoted(column.name);
    if (column.role == kLabel) {
      return {BadCause::kLabel, LacksLabel(column, example)
                                    ? "the label is missing" + where
                                    : labels_.Explain(example.label)};
    }
    if (column.role == kCategories) {
      return {BadCause::kFeature,
              Quoted(FirstText(values, row)) + where + kMalformedList};
    }
    if (std::isnan(NumberAt(column, row))) {
      return {BadCause::kWeight, "the weight is missing" + where};
    }
    const bool text = values.numbers.empty();
    const absl::string_view cell = text ? values.texts[values.codes[row]] : "";
    const std::string subject =
        Quoted(text ? std::string(cell) : absl::StrCat(values.numbers[row])) +
        where;
    if (column.role == kWeight) {
      return {BadCause::kWeight,
              subject + " is not a finite weight of at least 0"};
    }
    if (text && IsMeantAsDate(StripPadding(cell), column.date_order)) {
      return {BadCause::kNumber,
              subject + ExplainUnreadableDate(column.date_order)};
    }
    return {BadCause::kNumber,
            subject + (text ? " is not a finite number; list the column in "
                              "data.categorical"
                            : " is not a finite 32-bit number")};
  }

  const ParquetFile& file_;
  const ExampleFormat& format_;
  const LabelCheck labels_;
  std::vector<Column> columns_;  // the fields in order, then the other roles
  std::vector<ParquetRequest> requests_;  // for all but the partition columns
  uint64_t row_ = 0;                      // in the file, from 1
  uint64_t first_row_ = 0;
  uint64_t rows_ = 0;
  std::vector<Piece> pieces_;
  ColumnProfiles types_;
  ColumnSeparators separators_;
};

absl::StatusOr<ParquetFile> ParquetFile::Open(const DataFile& file) {
  static const auto* const entry = new absl::StatusOr<void*>(FindModuleSymbol(
      "paramo_parquet", "ParamoOpenParquetV3", kParquetAdvice));
  PARAMO_RETURN_IF_ERROR(
      Annotate(entry->status(), "loading the Parquet module"));
  if (file.bytes == 0) {
    return absl::InvalidArgumentError(
        file.path + ": is empty or a pipe; Parquet needs a complete file");
  }
  PARAMO_ASSIGN_OR_RETURN(const auto source, ByteSource::Open(file));
  absl::StatusOr<std::unique_ptr<ParquetFooter>> footer;
  reinterpret_cast<ParquetEntry*>(**entry)(InputOf(*source), &footer);
  if (!footer.ok()) return ExplainFooter(*source, footer.status());

  ParquetFile opened;
  opened.file_ = file;
  opened.tail_bytes_ = std::min(source->bytes_read(), file.bytes);
  opened.footer_ = *std::move(footer);
  std::vector<std::string>& columns = opened.columns_;
  for (const ParquetField& field : opened.footer_->fields()) {
    columns.push_back(field.name);
  }
  opened.partition_values_ = AddFolderColumns(file.path, columns);
  return opened;
}

uint64_t ParquetFile::groups() const { return footer_->group_rows().size(); }

absl::StatusOr<std::vector<uint64_t>> ParquetFile::GroupBytes(
    const ExampleFormat& format) const {
  std::vector<uint64_t> bytes(footer_->group_rows().size());
  if (bytes.empty()) return bytes;
  RowBuilder builder(*this, format);
  PARAMO_RETURN_IF_ERROR(builder.Locate());
  for (size_t group = 0; group < bytes.size(); ++group) {
    for (const ParquetRequest& request : builder.requests()) {
      bytes[group] +=
          std::min(footer_->ChunkBytes(group, request.field), file_.bytes);
    }
  }
  return bytes;
}

absl::StatusOr<std::vector<FileRange>> ParquetFile::ListChunks(
    const ExampleFormat& format, uint64_t begin, uint64_t end) const {
  std::vector<FileRange> chunks;
  if (begin == end) return chunks;
  RowBuilder builder(*this, format);
  PARAMO_RETURN_IF_ERROR(builder.Locate());
  for (size_t group = begin; group < end; ++group) {
    if (footer_->group_rows()[group] == 0) continue;
    for (const ParquetRequest& request : builder.requests()) {
      const uint64_t offset =
          std::min(footer_->ChunkOffset(group, request.field), file_.bytes);
      const uint64_t bytes = footer_->ChunkBytes(group, request.field);
      chunks.push_back(
          {offset, offset + std::min(bytes, file_.bytes - offset)});
    }
  }
  return chunks;
}

ColumnProfiles ParquetFile::DescribeTypes(const ExampleFormat& format) const {
  RowBuilder builder(*this, format);
  // Read reports an error, unless the file has no rows.
  return builder.Locate().ok() ? builder.types() : ColumnProfiles();
}

absl::StatusOr<uint64_t> ParquetFile::Read(const ExampleFormat& format,
                                           uint64_t begin, uint64_t end,
                                           const PieceSink& sink,
                                           ColumnSeparators& separators) const {
  const std::vector<uint64_t>& rows = footer_->group_rows();
  end = std::min<uint64_t>(end, rows.size());
  if (begin >= end) return 0;
  RowBuilder builder(*this, format);
  PARAMO_RETURN_IF_ERROR(builder.Locate());
  builder.SetRows(std::reduce(rows.begin(), rows.begin() + begin),
                  std::reduce(rows.begin() + begin, rows.begin() + end));
  PARAMO_ASSIGN_OR_RETURN(const auto source, ByteSource::Open(file_));
  for (size_t group = begin; group < end; ++group) {
    if (rows[group] == 0) continue;
    absl::Status emitted;
    const absl::Status read =
        footer_->Read(InputOf(*source), group, builder.requests(),
                      [&](size_t count, std::span<const ParquetValues> batch) {
                        return emitted = builder.Emit(count, batch, sink);
                      });
    if (emitted.ok() && absl::IsDataLoss(read)) {
      return absl::DataLossError(absl::StrCat(
          file_.path, ": row group ", group + 1, " of ", rows.size(),
          " is damaged (", Readable(read.message(), 200), ")"));
    }
    PARAMO_RETURN_IF_ERROR(ExplainUnsupported(file_.path, read));
  }
  AddSeparators(builder.separators(), separators);
  return source->bytes_read();
}

}  // namespace paramo
