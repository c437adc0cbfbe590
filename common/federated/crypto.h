// The OpenSSL primitives of secure aggregation and differential privacy.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <string>

#include "absl/status/statusor.h"

struct evp_cipher_ctx_st;

namespace paramo::federated {

inline constexpr size_t kSecretBytes = 32;  // of every key, seed and share
inline constexpr size_t kTagBytes = 16;

std::string RandomSecret();

// HMAC-SHA-256 of `purpose` under `secret`.
std::string DeriveKey(const std::string& secret, const std::string& purpose);

// X25519. Agree fails with INVALID_ARGUMENT if the public key is malformed.
std::string PublicKey(const std::string& secret);
absl::StatusOr<std::string> Agree(const std::string& secret,
                                  const std::string& public_key);

// AES-256-GCM with a fixed nonce, so a key may seal only one message. Unseal
// fails with INVALID_ARGUMENT if the message was changed.
std::string Seal(const std::string& key, std::string text);
absl::StatusOr<std::string> Unseal(const std::string& key, std::string sealed);

// A cryptographic generator: AES-128-CTR, keyed by the first half of a seed.
// That matches the strength of X25519.
class KeyStream {
 public:
  explicit KeyStream(const std::string& seed);

  void Fill(std::span<uint32_t> words);
  double Uniform();  // in (0, 1)

 private:
  std::unique_ptr<evp_cipher_ctx_st, void (*)(evp_cipher_ctx_st*)> cipher_;
};

}  // namespace paramo::federated
