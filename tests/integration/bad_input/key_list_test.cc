// Sections that name their keys by a hash, as clients before 0.3.0 may (K1).
#include <numeric>

#include "common/base/limits.h"
#include "common/hash/hash128.h"
#include "tests/integration/bad_input/bad_input_testing.h"

namespace paramo::test {
namespace {

using Code = absl::StatusCode;

class KeyListTest : public BadInputTest {
 protected:
  static void Name(v1::Section& section, const std::vector<uint64_t>& keys) {
    const Hash128 hash = HashBytes128(keys.data(), keys.size() * 8);
    section.clear_keys();
    section.set_key_list_low(hash.low);
    section.set_key_list_high(hash.high);
    section.set_key_list_count(static_cast<uint32_t>(keys.size()));
  }
  static v1::Section PushOf(const std::vector<uint64_t>& keys) {
    return SimpleSection(victim_.id(), keys,
                         std::vector<float>(4 * keys.size(), 1));
  }
  // The server has seen it, and counts no error.
  static void Show(const std::vector<uint64_t>& keys) {
    v1::Request request;
    *request.add_pull() = SimpleSection(victim_.id(), keys);
    auto reply = server().Pull(request);
    ASSERT_TRUE(reply.ok()) << reply.status();
    ASSERT_EQ(reply->pull(0).code(), 0u) << reply->pull(0).message();
  }

  const std::vector<uint64_t> keys_ = [] {
    std::vector<uint64_t> keys(2 * kKeyListKeysMin);
    std::iota(keys.begin(), keys.end(), 0);
    return keys;
  }();
};

TEST_F(KeyListTest, K1_KeysAreAskedForAlthoughTheyWereSent) {
  Show(keys_);
  v1::Section section = PushOf(keys_);
  Name(section, keys_);
  ExpectPushRefused(section, Code::kAborted, v1::REASON_NEED_KEYS);
  section.clear_values();
  ExpectPullRefused(section, Code::kAborted, v1::REASON_NEED_KEYS);
  ExpectUnharmed();
}

TEST_F(KeyListTest, K1_KeysAndTheirHashTogetherAreMalformed) {
  Show(keys_);
  v1::Request request;
  v1::Section& section = *request.add_pull();
  section = SimpleSection(victim_.id(), keys_);
  const std::string keys = section.keys();
  Name(section, keys_);
  section.set_keys(keys);
  ExpectCallRefused("Pull", request.SerializeAsString(), Code::kInvalidArgument,
                    v1::REASON_MALFORMED);
  section.clear_keys();
  section.clear_key_list_high();
  ExpectCallRefused("Pull", request.SerializeAsString(), Code::kInvalidArgument,
                    v1::REASON_MALFORMED);
  ExpectUnharmed();
}

}  // namespace
}  // namespace paramo::test
