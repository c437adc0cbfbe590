// Reads and writes the JSON documents of a model without exceptions.
#pragma once

#include <nlohmann/json.hpp>
#include <string>
#include <string_view>

namespace paramo::model {

// Keeps the entries in the order of the program.
using Json = nlohmann::ordered_json;

// Returns null unless `text` is a JSON object that nests at most 64 levels.
Json ParseObject(const std::string& text);
std::string Dump(const Json& json);

// Returns null for an absent member, and for any member of a non-object.
const Json& Member(const Json& object, std::string_view key);
// Returns "" for anything but a string.
std::string TextOf(const Json& json);

}  // namespace paramo::model
