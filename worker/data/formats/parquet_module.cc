// The module paramo_parquet. It is one file, because Arrow's headers are slow
// to compile.
#include "worker/data/formats/parquet_module.h"

#include <arrow/array.h>
#include <arrow/buffer.h>
#include <arrow/extension_type.h>
#include <arrow/io/interfaces.h>
#include <arrow/memory_pool.h>
#include <arrow/record_batch.h>
#include <arrow/scalar.h>
#include <arrow/util/float16.h>
#include <parquet/arrow/reader.h>
#include <parquet/arrow/schema.h>
#include <parquet/file_reader.h>

#include <algorithm>
#include <charconv>
#include <cmath>
#include <cstring>
#include <exception>
#include <memory_resource>
#include <set>
#include <span>
#include <stdexcept>

#include "absl/strings/escaping.h"
#include "absl/strings/str_cat.h"
#include "absl/time/time.h"
#include "common/features/float_text.h"

namespace paramo {
namespace {

using arrow::Type;

constexpr int64_t kBatchRows = 32768;
constexpr int kRecentValueBits = 13;  // 8,192 x 16 B = 128 KiB, within L2

struct Unsupported : std::runtime_error {
  using std::runtime_error::runtime_error;
};

void Require(const arrow::Status& status) {
  if (status.IsNotImplemented()) throw Unsupported(status.message());
  if (!status.ok()) throw parquet::ParquetException(status.message());
}

template <typename T>
T Take(arrow::Result<T> result) {
  Require(result.status());
  return std::move(result).ValueUnsafe();
}

class ArrowInput final : public arrow::io::RandomAccessFile {
 public:
  explicit ArrowInput(const ParquetInput& input) : input_(input) {}

  size_t footer_guess_bytes() const { return input_.footer_guess_bytes; }

  // Calls `work`, and tells errors of the input from damage.
  template <typename Work>
  absl::Status Guard(const Work& work) {
    try {
      return work();
    } catch (const Unsupported& error) {
      return absl::UnimplementedError(error.what());
    } catch (const std::exception& error) {
      return failure_.ok() ? absl::DataLossError(error.what()) : failure_;
    }
  }

  arrow::Result<int64_t> Read(int64_t bytes, void* out) override {
    const absl::StatusOr<size_t> read =
        input_.read(offset_, {static_cast<char*>(out), Available(bytes)});
    failure_.Update(read.status());
    if (!read.ok()) return arrow::Status::IOError("cannot read");
    offset_ += *read;
    return static_cast<int64_t>(*read);
  }
  arrow::Result<std::shared_ptr<arrow::Buffer>> Read(int64_t bytes) override {
    ARROW_ASSIGN_OR_RAISE(
        const std::shared_ptr<arrow::Buffer> buffer,
        arrow::AllocateBuffer(Available(bytes), arrow::system_memory_pool()));
    ARROW_ASSIGN_OR_RAISE(bytes, Read(bytes, buffer->mutable_data()));
    return arrow::SliceBuffer(buffer, 0, bytes);
  }
  arrow::Status Seek(int64_t offset) override {
    offset_ = std::min<uint64_t>(offset, input_.bytes);
    return {};
  }
  arrow::Result<int64_t> Tell() const override { return offset_; }
  arrow::Result<int64_t> GetSize() override { return input_.bytes; }
  arrow::Status Close() override { return {}; }
  bool closed() const override { return false; }

 private:
  size_t Available(int64_t bytes) const {
    return std::min<uint64_t>(bytes, input_.bytes - offset_);
  }

  const ParquetInput& input_;
  uint64_t offset_ = 0;
  absl::Status failure_;
};

template <typename Array>
const Array& As(const arrow::Array& array) {
  return static_cast<const Array&>(array);
}

absl::Time TimeOf(int64_t ticks, const arrow::DataType& type) {
  if (type.id() == Type::DATE32) return absl::FromUnixSeconds(ticks * 86400);
  if (type.id() == Type::DATE64) return absl::FromUnixMillis(ticks);
  constexpr absl::Time (*kFromUnit[])(int64_t) = {
      absl::FromUnixSeconds, absl::FromUnixMillis, absl::FromUnixMicros,
      absl::FromUnixNanos};
  return kFromUnit[static_cast<const arrow::TimestampType&>(type).unit()](
      ticks);
}

// Calls visit(get), where get(i) returns value i as an integer, a float, a bool
// or an absl::Time. Returns false if `array` has another type.
template <typename Visit>
bool VisitNumbers(const arrow::Array& array, const Visit& visit) {
  const auto stored = [&](auto zero) {
    const auto* values = array.data()->GetValues<decltype(zero)>(1);
    return [values](int64_t i) { return values[i]; };
  };
  const auto times = [&](auto get) {
    return [&, get](int64_t i) { return TimeOf(get(i), *array.type()); };
  };
  // clang-format off
  switch (array.type_id()) {
    case Type::INT8: visit(stored(int8_t{})); return true;
    case Type::INT16: visit(stored(int16_t{})); return true;
    case Type::INT32: visit(stored(int32_t{})); return true;
    case Type::INT64: visit(stored(int64_t{})); return true;
    case Type::UINT8: visit(stored(uint8_t{})); return true;
    case Type::UINT16: visit(stored(uint16_t{})); return true;
    case Type::UINT32: visit(stored(uint32_t{})); return true;
    case Type::UINT64: visit(stored(uint64_t{})); return true;
    case Type::FLOAT: visit(stored(float{})); return true;
    case Type::DOUBLE: visit(stored(double{})); return true;
    case Type::DATE32: visit(times(stored(int32_t{}))); return true;
    case Type::DATE64:
    case Type::TIMESTAMP: visit(times(stored(int64_t{}))); return true;
    case Type::HALF_FLOAT:
      visit([get = stored(uint16_t{})](int64_t i) {
        return arrow::util::Float16::FromBits(get(i)).ToFloat();
      });
      return true;
    case Type::BOOL:
      visit([&](int64_t i) { return As<arrow::BooleanArray>(array).Value(i); });
      return true;
    default: return false;
  }
  // clang-format on
}

double NumberOf(double value) { return value; }
double NumberOf(absl::Time time) {
  return absl::ToDoubleSeconds(time - absl::UnixEpoch());
}

// Converts arrays to ParquetValues. The result borrows from the array, and from
// this object until Clear.
class Converter {
 public:
  void Clear() { arena_.release(); }

  void Convert(const arrow::Array& array, const ParquetRequest& request,
               ParquetValues& out) {
    typed_ = request.typed;
    out.strings = false;
    out.numbers.clear();
    out.codes.clear();
    out.offsets.clear();
    out.texts.assign(1, "");
    if (request.as_numbers && VisitNumbers(array, [&](auto get) {
          out.numbers.resize(array.length());
          for (int64_t i = 0; i < array.length(); ++i) {
            out.numbers[i] = NumberOf(get(i));
          }
        })) {
      return SetNulls(array, std::nan(""), out.numbers);
    }
    Encode(array, out);
  }

 private:
  template <typename T>
  static void SetNulls(const arrow::Array& array, T null,
                       std::vector<T>& values) {
    if (array.null_count() == 0) return;
    for (int64_t i = 0; i < array.length(); ++i) {
      if (array.IsNull(i)) values[i] = null;
    }
  }

  void Encode(const arrow::Array& array, ParquetValues& out) {
    switch (array.type_id()) {
      case Type::LIST:
        return EncodeList(As<arrow::ListArray>(array), out);
      case Type::LARGE_LIST:
        return EncodeList(As<arrow::LargeListArray>(array), out);
      case Type::FIXED_SIZE_LIST:
        return EncodeList(As<arrow::FixedSizeListArray>(array), out);
      case Type::DICTIONARY:
        return EncodeDictionary(As<arrow::DictionaryArray>(array), out);
      case Type::EXTENSION:
        return Encode(*As<arrow::ExtensionArray>(array).storage(), out);
      default:
        break;
    }
    out.codes.resize(array.length());
    const bool decimal = arrow::is_decimal(array.type_id());
    if (!VisitNumbers(array,
                      [&](auto get) { EncodeNumbers(array, get, out); })) {
      for (int64_t i = 0; i < array.length(); ++i) {
        if (array.IsNull(i)) continue;
        out.codes[i] = out.texts.size();
        const absl::string_view text = TextAt(array, i);
        out.texts.push_back(typed_ && decimal ? Keep(DecimalText(text)) : text);
      }
      out.strings = !decimal;
    }
    SetNulls(array, uint32_t{0}, out.codes);
  }

  template <typename List>
  void EncodeList(const List& list, ParquetValues& out) {
    Encode(*list.values(), out);
    for (int64_t row = 0; row <= list.length(); ++row) {
      out.offsets.push_back(list.value_offset(row));
    }
    if (!std::ranges::is_sorted(out.offsets) ||
        out.offsets.back() > out.codes.size()) {
      throw parquet::ParquetException("invalid list offsets");
    }
  }

  void EncodeDictionary(const arrow::DictionaryArray& array,
                        ParquetValues& out) {
    Encode(*array.dictionary(), out);
    const std::vector<uint32_t> entries = std::move(out.codes);
    out.codes.assign(array.length(), 0);
    VisitNumbers(*array.indices(), [&](auto get) {
      if constexpr (std::is_integral_v<decltype(get(0))>) {
        for (int64_t i = 0; i < array.length(); ++i) {
          if (!array.IsNull(i)) out.codes[i] = entries.at(get(i));
        }
      }
    });
  }

  // A direct-mapped cache finds most repeated values.
  template <typename Get>
  void EncodeNumbers(const arrow::Array& array, const Get& get,
                     ParquetValues& out) {
    recent_.assign(size_t{1} << kRecentValueBits, {});
    const int width = array.type()->byte_width();
    for (int64_t i = 0; i < array.length(); ++i) {
      const auto value = get(i);
      uint64_t bits = 0;
      if constexpr (std::is_arithmetic_v<decltype(value)>) {
        std::memcpy(&bits, &value, sizeof(value));
      } else {
        bits = width == 4 ? array.data()->GetValues<int32_t>(1)[i]
                          : array.data()->GetValues<int64_t>(1)[i];
      }
      auto& [seen, code] =
          recent_[bits * 0x9e3779b97f4a7c15 >> (64 - kRecentValueBits)];
      if (code == 0 || seen != bits) {
        seen = bits;
        code = out.texts.size();
        out.texts.push_back(Format(value, *array.type()));
      }
      out.codes[i] = code;
    }
  }

  template <typename T>
  absl::string_view Format(T value, const arrow::DataType&) {
    if constexpr (std::is_floating_point_v<T>) {
      return typed_ && value == 0 ? "0" : Keep(FloatText(value));
    } else {
      char text[24];
      const auto end = std::to_chars(text, std::end(text), value);
      return Keep({text, static_cast<size_t>(end.ptr - text)});
    }
  }
  static absl::string_view Format(bool value, const arrow::DataType&) {
    return value ? "true" : "false";
  }
  absl::string_view Format(absl::Time time, const arrow::DataType& type) {
    const char* format = "%E4Y-%m-%d";
    if (type.id() == Type::TIMESTAMP) {
      format = static_cast<const arrow::TimestampType&>(type).timezone().empty()
                   ? "%E4Y-%m-%d %H:%M:%E*S"
                   : "%E4Y-%m-%d %H:%M:%E*S+00:00";
    }
    return Keep(absl::FormatTime(format, time, absl::UTCTimeZone()));
  }

  absl::string_view TextAt(const arrow::Array& array, int64_t i) {
    const auto view = [i](const auto& strings) -> absl::string_view {
      const std::string_view text = strings.GetView(i);
      return {text.data(), text.size()};
    };
    switch (array.type_id()) {
      case Type::STRING:
      case Type::BINARY:
        return view(As<arrow::BinaryArray>(array));
      case Type::LARGE_STRING:
      case Type::LARGE_BINARY:
        return view(As<arrow::LargeBinaryArray>(array));
      case Type::STRING_VIEW:
      case Type::BINARY_VIEW:
        return view(As<arrow::BinaryViewArray>(array));
      case Type::FIXED_SIZE_BINARY: {
        std::string text = absl::BytesToHexString(
            view(As<arrow::FixedSizeBinaryArray>(array)));
        if (text.size() == 32) {  // a UUID
          for (const size_t at : {20, 16, 12, 8}) text.insert(at, 1, '-');
        }
        return Keep(text);
      }
      case Type::DECIMAL128:
        return Keep(As<arrow::Decimal128Array>(array).FormatValue(i));
      default:
        return Keep(Take(array.GetScalar(i))->ToString());
    }
  }

  absl::string_view Keep(absl::string_view text) {
    char* copy = static_cast<char*>(arena_.allocate(text.size() + 1, 1));
    return {copy, text.copy(copy, text.size())};
  }

  bool typed_ = false;
  std::pmr::monotonic_buffer_resource arena_;
  std::vector<std::pair<uint64_t, uint32_t>> recent_;  // value and code
};

ParquetField::Shape ShapeOf(const arrow::DataType& type) {
  using Shape = ParquetField::Shape;
  if (type.id() == Type::EXTENSION) {
    return ShapeOf(
        *static_cast<const arrow::ExtensionType&>(type).storage_type());
  }
  if (type.num_fields() == 0) return Shape::kValue;
  const bool list = type.id() == Type::LIST || type.id() == Type::LARGE_LIST ||
                    type.id() == Type::FIXED_SIZE_LIST;
  return list && ShapeOf(*type.field(0)->type()) == Shape::kValue
             ? Shape::kList
             : Shape::kUnsupported;
}

// Arrow copies the dictionary for each batch, which pays only for a small one.
// If the writer gave up on its dictionary, Arrow would build one of all values.
bool HasSmallDictionary(const parquet::ColumnChunkMetaData& chunk) {
  constexpr int64_t kBytesMax = 32 << 10;  // as stored
  return chunk.has_dictionary_page() && !chunk.encoding_stats().empty() &&
         chunk.dictionary_page_offset() >= 0 && chunk.data_page_offset() >= 0 &&
         chunk.data_page_offset() - chunk.dictionary_page_offset() <=
             kBytesMax &&
         std::ranges::all_of(chunk.encoding_stats(), [](const auto& pages) {
           return pages.page_type == parquet::PageType::DICTIONARY_PAGE ||
                  pages.encoding == parquet::Encoding::RLE_DICTIONARY ||
                  pages.encoding == parquet::Encoding::PLAIN_DICTIONARY;
         });
}

struct Chunk {
  int64_t offset = 0;
  int64_t bytes = 0;
};

// Some writers give a chunk without a dictionary the dictionary offset 0.
Chunk LocateChunk(const parquet::ColumnChunkMetaData& chunk) {
  int64_t offset = chunk.data_page_offset();
  if (chunk.has_dictionary_page() && chunk.dictionary_page_offset() > 0) {
    offset = std::min(offset, chunk.dictionary_page_offset());
  }
  return {offset, chunk.total_compressed_size()};
}

class ArrowFooter final : public ParquetFooter {
 public:
  // Throws if the file is damaged.
  explicit ArrowFooter(const std::shared_ptr<ArrowInput>& file) {
    const auto reader = Open(file, parquet::ArrowReaderProperties());
    metadata_ = reader->parquet_reader()->metadata();
    for (const auto& field : reader->manifest().schema_fields) {
      const arrow::DataType& type = *field.field->type();
      fields_.push_back({field.field->name(), type.ToString(), ShapeOf(type)});
      const parquet::arrow::SchemaField* leaf = &field;
      while (!leaf->children.empty()) leaf = leaf->children.data();
      leaves_.push_back(leaf->column_index);
      if (!leaf->is_leaf()) {
        fields_.back().shape = ParquetField::Shape::kUnsupported;
      }
    }
    for (int g = 0; g < metadata_->num_row_groups(); ++g) {
      const auto group = metadata_->RowGroup(g);
      if (group->num_rows() < 0) throw parquet::ParquetException("row count");
      group_rows_.push_back(group->num_rows());
      for (const int leaf : leaves_) {
        chunks_.push_back(leaf < 0 ? Chunk()
                                   : LocateChunk(*group->ColumnChunk(leaf)));
      }
    }
  }

  const std::vector<ParquetField>& fields() const override { return fields_; }
  const std::vector<uint64_t>& group_rows() const override {
    return group_rows_;
  }
  uint64_t ChunkBytes(size_t group, size_t field) const override {
    return chunks_[group * fields_.size() + field].bytes;
  }
  uint64_t ChunkOffset(size_t group, size_t field) const override {
    return chunks_[group * fields_.size() + field].offset;
  }

  absl::Status Read(const ParquetInput& input, size_t group,
                    std::span<const ParquetRequest> requests,
                    const ParquetSink& sink) const override {
    const auto file = std::make_shared<ArrowInput>(input);
    return file->Guard([&] {
      return ReadGroup(file, static_cast<int>(group), requests, sink);
    });
  }

 private:
  std::unique_ptr<parquet::arrow::FileReader> Open(
      const std::shared_ptr<ArrowInput>& file,
      const parquet::ArrowReaderProperties& arrow_properties) const {
    parquet::ReaderProperties properties(arrow::system_memory_pool());
    properties.set_page_checksum_verification(true);
    properties.set_footer_read_size(file->footer_guess_bytes());
    return Take(parquet::arrow::FileReader::Make(
        arrow::system_memory_pool(),
        parquet::ParquetFileReader::Open(file, properties, metadata_),
        arrow_properties));
  }

  absl::Status ReadGroup(const std::shared_ptr<ArrowInput>& file, int group,
                         std::span<const ParquetRequest> requests,
                         const ParquetSink& sink) const {
    parquet::ArrowReaderProperties properties(/*use_threads=*/false);
    properties.set_pre_buffer(false);  // it would read in other threads
    properties.set_batch_size(kBatchRows);
    std::set<int> leaves;
    for (const ParquetRequest& request : requests) {
      const int leaf = leaves_[request.field];
      leaves.insert(leaf);
      if (request.typed) {  // nanoseconds reach only from 1677 to 2262
        properties.set_coerce_int96_timestamp_unit(arrow::TimeUnit::MICRO);
      }
      properties.set_read_dictionary(
          leaf,
          HasSmallDictionary(*metadata_->RowGroup(group)->ColumnChunk(leaf)));
    }
    const auto reader = Open(file, properties);
    const auto batches = Take(
        reader->GetRecordBatchReader({group}, {leaves.begin(), leaves.end()}));
    Converter converter;
    std::vector<ParquetValues> values(requests.size());
    uint64_t rows = 0;
    while (const auto batch = Take(batches->Next())) {
      Require(batch->Validate());
      if (batch->num_rows() == 0) break;
      converter.Clear();
      for (size_t i = 0; i < requests.size(); ++i) {
        const auto column = static_cast<int>(std::distance(
            leaves.begin(), leaves.find(leaves_[requests[i].field])));
        converter.Convert(*batch->column(column), requests[i], values[i]);
      }
      absl::Status status = sink(batch->num_rows(), values);
      if (!status.ok()) return status;
      rows += batch->num_rows();
    }
    if (rows == group_rows_[group]) return absl::OkStatus();
    return absl::DataLossError(
        absl::StrCat("found ", rows, " of ", group_rows_[group], " rows"));
  }

  std::shared_ptr<parquet::FileMetaData> metadata_;  // shared with readers
  std::vector<ParquetField> fields_;
  std::vector<int> leaves_;  // the Parquet column of each field
  std::vector<uint64_t> group_rows_;
  std::vector<Chunk> chunks_;  // [groups, fields]
};

}  // namespace

extern "C" __attribute__((visibility("default"))) void ParamoOpenParquetV3(
    const ParquetInput& input,
    absl::StatusOr<std::unique_ptr<ParquetFooter>>* out) {
  const auto file = std::make_shared<ArrowInput>(input);
  const absl::Status status = file->Guard([&] {
    *out = std::make_unique<ArrowFooter>(file);
    return absl::OkStatus();
  });
  if (!status.ok()) *out = status;
}

}  // namespace paramo
