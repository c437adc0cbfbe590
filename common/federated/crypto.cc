#include "common/federated/crypto.h"

#include <openssl/err.h>
#include <openssl/evp.h>
#include <openssl/hmac.h>
#include <openssl/rand.h>

#include <algorithm>
#include <array>
#include <bit>

#include "common/base/check.h"

namespace paramo::federated {
namespace {

using Cipher = std::unique_ptr<EVP_CIPHER_CTX, void (*)(EVP_CIPHER_CTX*)>;
using CurveKey = std::unique_ptr<EVP_PKEY, void (*)(EVP_PKEY*)>;

const uint8_t* Raw(const std::string& text) {
  return reinterpret_cast<const uint8_t*>(text.data());
}
uint8_t* Raw(std::string& text) {
  return reinterpret_cast<uint8_t*>(text.data());
}

// For calls that no input can make fail.
void Require(int result) { PARAMO_CHECK(result == 1); }

absl::Status InvalidInput(const char* message) {
  ERR_clear_error();  // TLS connections on this thread read the same queue
  return absl::InvalidArgumentError(message);
}

CurveKey PrivateKey(const std::string& secret) {
  CurveKey key(EVP_PKEY_new_raw_private_key(EVP_PKEY_X25519, nullptr,
                                            Raw(secret), secret.size()),
               EVP_PKEY_free);
  PARAMO_CHECK(key != nullptr);
  return key;
}

Cipher StartCipher(const EVP_CIPHER* kind, const std::string& key,
                   bool encrypt) {
  PARAMO_CHECK(key.size() == kSecretBytes);
  Cipher cipher(EVP_CIPHER_CTX_new(), EVP_CIPHER_CTX_free);
  const uint8_t nonce[16] = {};
  Require(
      EVP_CipherInit_ex(cipher.get(), kind, nullptr, Raw(key), nonce, encrypt));
  return cipher;
}

void Transform(const Cipher& cipher, uint8_t* bytes, size_t size) {
  int written = 0;
  Require(EVP_CipherUpdate(cipher.get(), bytes, &written, bytes,
                           static_cast<int>(size)));
}

int FinishCipher(const Cipher& cipher) {
  uint8_t unused[EVP_MAX_BLOCK_LENGTH];
  int written = 0;
  return EVP_CipherFinal_ex(cipher.get(), unused, &written);
}

}  // namespace

std::string RandomSecret() {
  std::string secret(kSecretBytes, 0);
  Require(RAND_priv_bytes(Raw(secret), kSecretBytes));
  return secret;
}

std::string DeriveKey(const std::string& secret, const std::string& purpose) {
  std::string key(kSecretBytes, 0);
  Require(HMAC(EVP_sha256(), secret.data(), static_cast<int>(secret.size()),
               Raw(purpose), purpose.size(), Raw(key), nullptr) != nullptr);
  return key;
}

std::string PublicKey(const std::string& secret) {
  std::string key(kSecretBytes, 0);
  size_t size = key.size();
  Require(
      EVP_PKEY_get_raw_public_key(PrivateKey(secret).get(), Raw(key), &size));
  return key;
}

absl::StatusOr<std::string> Agree(const std::string& secret,
                                  const std::string& public_key) {
  const CurveKey peer(
      EVP_PKEY_new_raw_public_key(EVP_PKEY_X25519, nullptr, Raw(public_key),
                                  public_key.size()),
      EVP_PKEY_free);
  const std::unique_ptr<EVP_PKEY_CTX, void (*)(EVP_PKEY_CTX*)> context(
      EVP_PKEY_CTX_new(PrivateKey(secret).get(), nullptr), EVP_PKEY_CTX_free);
  Require(EVP_PKEY_derive_init(context.get()));
  std::string shared(kSecretBytes, 0);
  size_t size = shared.size();
  if (peer == nullptr ||
      EVP_PKEY_derive_set_peer(context.get(), peer.get()) != 1 ||
      EVP_PKEY_derive(context.get(), Raw(shared), &size) != 1) {
    return InvalidInput("a site's public key is invalid");
  }
  return shared;
}

std::string Seal(const std::string& key, std::string text) {
  const Cipher cipher = StartCipher(EVP_aes_256_gcm(), key, /*encrypt=*/true);
  Transform(cipher, Raw(text), text.size());
  Require(FinishCipher(cipher));
  std::string tag(kTagBytes, 0);
  Require(EVP_CIPHER_CTX_ctrl(cipher.get(), EVP_CTRL_GCM_GET_TAG, kTagBytes,
                              tag.data()));
  return text + tag;
}

absl::StatusOr<std::string> Unseal(const std::string& key, std::string sealed) {
  if (sealed.size() < kTagBytes) return InvalidInput("a share is truncated");
  const size_t size = sealed.size() - kTagBytes;
  const Cipher cipher = StartCipher(EVP_aes_256_gcm(), key, /*encrypt=*/false);
  Transform(cipher, Raw(sealed), size);
  Require(EVP_CIPHER_CTX_ctrl(cipher.get(), EVP_CTRL_GCM_SET_TAG, kTagBytes,
                              &sealed[size]));
  if (FinishCipher(cipher) != 1) {
    return InvalidInput("a share fails authentication");
  }
  return sealed.substr(0, size);
}

KeyStream::KeyStream(const std::string& seed)
    : cipher_(StartCipher(EVP_aes_128_ctr(), seed, /*encrypt=*/true)) {}

void KeyStream::Fill(std::span<uint32_t> words) {
  std::fill(words.begin(), words.end(), 0);
  Transform(cipher_, reinterpret_cast<uint8_t*>(words.data()),
            words.size_bytes());
}

double KeyStream::Uniform() {
  std::array<uint32_t, 2> words;
  Fill(words);
  const uint64_t bits = std::bit_cast<uint64_t>(words) >> 12;
  return (static_cast<double>(bits) + 0.5) * 0x1p-52;
}

}  // namespace paramo::federated
