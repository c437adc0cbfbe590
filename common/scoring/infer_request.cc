#include "common/scoring/infer_request.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <cstring>
#include <functional>
#include <limits>
#include <span>
#include <utility>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/status.h"
#include "common/codec/codec.h"
#include "common/scoring/limits.h"
#include "common/text/unicode.h"
#include "nlohmann/json.hpp"

namespace paramo::scoring {
namespace {

using Json = nlohmann::json;

struct Datatype {
  enum Kind { kBool, kSigned, kUnsigned, kFloat, kDouble, kBytes };

  const char* name;
  Kind kind;
  size_t bytes;  // of an element, or for kBytes of an element's length
  const char* codec = nullptr;  // for kFloat

  size_t unused_bits() const { return 64 - 8 * bytes; }
};

constexpr Datatype kDatatypes[] = {
    {"BYTES", Datatype::kBytes, 4},       {"BOOL", Datatype::kBool, 1},
    {"INT8", Datatype::kSigned, 1},       {"UINT8", Datatype::kUnsigned, 1},
    {"INT16", Datatype::kSigned, 2},      {"UINT16", Datatype::kUnsigned, 2},
    {"INT32", Datatype::kSigned, 4},      {"UINT32", Datatype::kUnsigned, 4},
    {"INT64", Datatype::kSigned, 8},      {"UINT64", Datatype::kUnsigned, 8},
    {"FP16", Datatype::kFloat, 2, "f16"}, {"BF16", Datatype::kFloat, 2, "bf16"},
    {"FP32", Datatype::kFloat, 4, "f32"}, {"FP64", Datatype::kDouble, 8}};

absl::Status BadRequest(const auto&... parts) {
  return absl::InvalidArgumentError(absl::StrCat(parts...));
}

absl::Status TooManyValues() {
  return BadRequest("the request has more than ", kValuesMax,
                    " values; send fewer examples at once");
}

// Returns the position of the quote that ends the string at `begin`, or a
// position beyond the text.
size_t FindStringEnd(absl::string_view text, size_t begin) {
  size_t i = begin;
  while (++i < text.size() && text[i] != '"') i += text[i] == '\\';
  return i;
}

// Bounds the memory and the depth of the document before it is built. Returns
// whether the document needs ReplaceNonFinite.
absl::StatusOr<bool> ScanJson(absl::string_view text) {
  bool has_non_finite = false;
  size_t depth = 0;
  size_t values = 0;
  for (size_t i = 0; i < text.size(); ++i) {
    const char c = text[i];
    if (c == '"') {
      i = FindStringEnd(text, i);
    } else if (c == 'N' || c == 'I') {
      has_non_finite = true;
    } else if (c == ']' || c == '}') {
      depth -= depth > 0;
    } else if (c == ',' || c == '[' || c == '{') {
      if (++values > kValuesMax) return TooManyValues();
      if (c != ',' && ++depth > kJsonNestingMax) {
        return BadRequest("the JSON is nested more than ", kJsonNestingMax,
                          " levels deep");
      }
    }
  }
  return has_non_finite;
}

// Python writes NaN, Infinity and -Infinity, which JSON lacks. They become
// null, and objects with the sign that ElementOf reads.
std::string ReplaceNonFinite(absl::string_view text) {
  std::string json;
  while (!text.empty()) {
    if (absl::ConsumePrefix(&text, "NaN")) {
      json += "null";
    } else if (absl::ConsumePrefix(&text, "Infinity")) {
      json += R"({"Infinity":1})";
    } else if (absl::ConsumePrefix(&text, "-Infinity")) {
      json += R"({"Infinity":-1})";
    } else {
      const absl::string_view part =
          text.substr(0, text[0] == '"' ? FindStringEnd(text, 0) + 1 : 1);
      json.append(part.data(), part.size());
      text.remove_prefix(part.size());
    }
  }
  return json;
}

absl::StatusOr<Json> ParseJson(absl::string_view text) {
  PARAMO_ASSIGN_OR_RETURN(const bool has_non_finite, ScanJson(text));
  std::string replaced;
  if (has_non_finite) text = replaced = ReplaceNonFinite(text);
  try {
    return Json::parse(text.begin(), text.end());
  } catch (const Json::exception& error) {
    const absl::string_view what = error.what();  // starts with "[ID] "
    return BadRequest("the body is not valid JSON: ",
                      Readable(what.substr(what.find(' ') + 1), 200));
  }
}

// Returns null for an absent member, and for any member of a non-object.
const Json& MemberOf(const Json& object, const char* name) {
  static const Json* const kNull = new Json();
  const auto found = object.find(name);
  return found == object.end() ? *kNull : *found;
}

const Json& ParameterOf(const Json& object, const char* name) {
  return MemberOf(MemberOf(object, "parameters"), name);
}

std::string ShowJson(const Json& json) { return Readable(json.dump(), 60); }

// Returns nothing if `json` is not of the type. An integer stays exact even in
// a floating-point tensor, because the integer may be a category.
std::optional<Element> ElementOf(const Json& json, const Datatype& type) {
  if (json.is_null()) return Element();
  if (type.kind == Datatype::kBytes) {
    if (json.is_string()) return json.get<std::string>();
    return std::nullopt;
  }
  if (type.kind == Datatype::kBool) {
    if (json.is_boolean()) return json.get<bool>();
    return std::nullopt;
  }
  const bool is_signed = type.kind == Datatype::kSigned;
  const bool is_real = !is_signed && type.kind != Datatype::kUnsigned;
  if (json.is_number_unsigned()) {
    const auto value = json.get<uint64_t>();
    const uint64_t max = UINT64_MAX >> (type.unused_bits() + is_signed);
    if (is_real || value <= max) return value;
  } else if (json.is_number_integer()) {
    const auto value = json.get<int64_t>();
    const int64_t min = is_signed ? INT64_MIN >> type.unused_bits() : 0;
    if (is_real || value >= min) return value;
  } else if (json.is_number() && is_real) {
    const auto value = json.get<double>();
    if (type.kind == Datatype::kDouble) return value;
    if (std::abs(value) <= std::numeric_limits<float>::max()) {
      return static_cast<float>(value);
    }
  } else if (const Json& sign = MemberOf(json, "Infinity");
             sign.is_number() && is_real) {
    return std::copysign(INFINITY, sign.get<double>());
  }
  return std::nullopt;
}

size_t CountElements(std::span<const size_t> shape) {
  size_t count = 1;
  for (const size_t size : shape) {
    count = std::min(count * std::min(size, kValuesMax + 1), kValuesMax + 1);
  }
  return count;
}

// `data` is flat, or nested as `shape` says.
absl::Status ReadJsonData(const Json& data, std::span<const size_t> shape,
                          const Datatype& type, std::vector<Element>& out) {
  if (!data.is_array()) {
    return BadRequest("expected an array in `data`, not ", ShowJson(data));
  }
  const bool nested = shape.size() > 1 && !data.empty() && data[0].is_array();
  const size_t expected = nested ? shape[0] : CountElements(shape);
  if (data.size() != expected) {
    return BadRequest("`data` has an array of ", data.size(),
                      " elements, but the shape needs ", expected);
  }
  for (const Json& json : data) {
    if (nested) {
      PARAMO_RETURN_IF_ERROR(ReadJsonData(json, shape.subspan(1), type, out));
    } else if (std::optional<Element> element = ElementOf(json, type)) {
      out.push_back(*std::move(element));
    } else {
      return BadRequest("element ", out.size(), " is ", ShowJson(json),
                        ", which is not of the datatype ", type.name);
    }
  }
  return absl::OkStatus();
}

absl::Status ReadBinaryData(absl::string_view data, size_t count,
                            const Datatype& type, std::vector<Element>& out) {
  const Codec& codec = type.codec != nullptr ? **FindCodec(type.codec) : F32();
  while (out.size() < count && data.size() >= type.bytes) {
    uint64_t bits = 0;
    std::memcpy(&bits, data.data(), type.bytes);
    data.remove_prefix(type.bytes);
    if (type.kind == Datatype::kBytes) {
      if (bits > data.size()) break;
      out.emplace_back(std::string(data.substr(0, bits)));
      data.remove_prefix(bits);
    } else if (type.kind == Datatype::kFloat) {
      float value = 0;
      codec.decode_scalar(reinterpret_cast<uint8_t*>(&bits), 1, &value);
      out.emplace_back(value);
    } else if (type.kind == Datatype::kDouble) {
      out.emplace_back(std::bit_cast<double>(bits));
    } else if (type.kind == Datatype::kSigned) {
      const size_t unused = type.unused_bits();
      out.emplace_back(static_cast<int64_t>(bits << unused) >> unused);
    } else if (type.kind == Datatype::kBool) {
      out.emplace_back(bits != 0);
    } else {
      out.emplace_back(bits);
    }
  }
  if (out.size() == count && data.empty()) return absl::OkStatus();
  return BadRequest("the binary data does not consist of ", count,
                    " elements of the datatype ", type.name);
}

// Consumes the input's share of `binary` and of `elements_left`.
absl::Status ReadInput(const Json& json, absl::string_view& binary,
                       size_t& elements_left, InferInput& input) {
  const Json& datatype = MemberOf(json, "datatype");
  const Datatype* type = std::ranges::find(
      kDatatypes, datatype.is_string() ? datatype.get<std::string>() : "",
      &Datatype::name);
  if (type == std::end(kDatatypes)) {
    return BadRequest("`datatype` is ", ShowJson(datatype),
                      "; expected one such as BYTES, FP32, INT64 or BOOL");
  }
  const Json& shape = MemberOf(json, "shape");
  if (!shape.is_array() ||
      !std::all_of(shape.begin(), shape.end(),
                   std::mem_fn(&Json::is_number_unsigned))) {
    return BadRequest("`shape` is ", ShowJson(shape),
                      "; expected an array of sizes, such as [1]");
  }
  shape.get_to(input.shape);
  input.is_half = datatype == "FP16";
  input.holds_json = type->kind == Datatype::kBytes &&
                     ParameterOf(json, "content_type") == "pd_json";
  const size_t count = CountElements(input.shape);
  if (count > elements_left) return TooManyValues();
  elements_left -= count;
  input.elements.reserve(count);
  const Json& data = MemberOf(json, "data");
  const Json& size = ParameterOf(json, "binary_data_size");
  if (size.is_null()) {
    return ReadJsonData(data, input.shape, *type, input.elements);
  }
  if (!data.is_null()) {
    return BadRequest("give either `data` or `binary_data_size`");
  }
  if (!size.is_number_unsigned() || size.get<size_t>() > binary.size()) {
    return BadRequest("`binary_data_size` is ", ShowJson(size), ", but ",
                      binary.size(), " bytes of binary data remain");
  }
  const absl::string_view own = binary.substr(0, size.get<size_t>());
  binary.remove_prefix(own.size());
  return ReadBinaryData(own, count, *type, input.elements);
}

absl::StatusOr<std::vector<InferInput>> ReadInputs(const Json& inputs,
                                                   absl::string_view binary) {
  if (!inputs.is_array() || inputs.empty()) {
    return BadRequest(
        "the request needs `inputs`, an array with a tensor for each column");
  }
  std::vector<InferInput> result;
  size_t elements_left = kValuesMax;
  for (const Json& json : inputs) {
    const Json& name = MemberOf(json, "name");
    if (!name.is_string()) {
      return BadRequest("input ", result.size(), " needs a string as `name`");
    }
    InferInput& input = result.emplace_back();
    name.get_to(input.name);
    const absl::Status read = ReadInput(json, binary, elements_left, input);
    if (!read.ok()) return Annotate(read, "input " + Quoted(input.name));
  }
  if (binary.empty()) return result;
  return BadRequest(binary.size(), " bytes of binary data belong to no input");
}

// Returns whether the output is wanted as binary data.
absl::StatusOr<bool> ReadOutputs(const Json& request) {
  const Json* binary = &ParameterOf(request, "binary_data_output");
  const Json& outputs = MemberOf(request, "outputs");
  if (!outputs.is_null() && !outputs.is_array()) {
    return BadRequest("`outputs` must be an array");
  }
  for (const Json& output : outputs) {
    if (const Json& name = MemberOf(output, "name"); name != kOutputName) {
      return BadRequest("the model has no output ", ShowJson(name),
                        "; its only output is ", kOutputName);
    }
    for (const char* name : {"classification", "shared_memory_region"}) {
      if (ParameterOf(output, name).is_null()) continue;
      return BadRequest("the output parameter `", name, "` is not supported");
    }
    const Json& own = ParameterOf(output, "binary_data");
    if (!own.is_null()) binary = &own;
  }
  if (binary->is_null()) return false;
  if (binary->is_boolean()) return binary->get<bool>();
  return BadRequest("`binary_data` and `binary_data_output` must be booleans");
}

}  // namespace

absl::StatusOr<InferRequest> ParseInferRequest(absl::string_view body,
                                               absl::string_view json_length) {
  size_t length = body.size();
  if (!json_length.empty() &&
      (!absl::SimpleAtoi(json_length, &length) || length > body.size())) {
    return BadRequest(kJsonLengthHeader, " is ", Quoted(json_length),
                      ", but the body has ", body.size(), " bytes");
  }
  PARAMO_ASSIGN_OR_RETURN(const Json json, ParseJson(body.substr(0, length)));
  InferRequest request;
  if (const Json& id = MemberOf(json, "id"); !id.is_null()) {
    if (!id.is_string() ||
        id.get_ref<const std::string&>().size() > kIdBytesMax) {
      return BadRequest("`id` must be a string of at most ", kIdBytesMax,
                        " bytes");
    }
    request.id = id.get<std::string>();
  }
  PARAMO_ASSIGN_OR_RETURN(request.wants_binary_output, ReadOutputs(json));
  PARAMO_ASSIGN_OR_RETURN(request.inputs, ReadInputs(MemberOf(json, "inputs"),
                                                     body.substr(length)));
  return request;
}

}  // namespace paramo::scoring
