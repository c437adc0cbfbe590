// The input is a file of keys. An accepted file has keys, and no empty value.
#include "client/cli/commands/key_list.h"
#include "tests/fuzz/fuzz_input.h"

PARAMO_FUZZ_TARGET(key_list, const uint8_t* data, size_t size) {
  const std::string text = paramo::fuzz::Input(data, size).Rest();
  for (const char* column : {"", "user"}) {
    paramo::cli::KeyList list = {.column = column};
    if (!list.AddLines(text).ok()) continue;
    PARAMO_CHECK(list.keys.empty() != list.values.empty());
    for (const std::string& value : list.values) PARAMO_CHECK(!value.empty());
  }
  return 0;
}
