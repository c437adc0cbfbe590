#include "common/federated/shamir.h"

#include "common/base/check.h"
#include "common/federated/crypto.h"

namespace paramo::federated {
namespace {

// Modulo x^8 + x^4 + x^3 + x + 1, without branches or tables that would make
// the time depend on a secret.
uint8_t FieldProduct(uint8_t a, uint8_t b) {
  uint8_t product = 0;
  for (int bit = 0; bit < 8; ++bit) {
    product ^= a & -((b >> bit) & 1);
    a = (a << 1) ^ (0x1b & -(a >> 7));
  }
  return product;
}

// a^254 = a^2 a^4 ... a^128.
uint8_t FieldInverse(uint8_t a) {
  uint8_t inverse = 1;
  for (int i = 0; i < 7; ++i) {
    a = FieldProduct(a, a);
    inverse = FieldProduct(inverse, a);
  }
  return inverse;
}

void AddMultiple(const char* term, uint8_t factor, char* sum) {
  for (size_t i = 0; i < kSecretBytes; ++i) {
    sum[i] ^= FieldProduct(term[i], factor);
  }
}

}  // namespace

// Share i is the value of a random polynomial at i + 1; the secret is at 0.
std::vector<std::string> SplitSecret(const std::string& secret, size_t count,
                                     size_t threshold) {
  PARAMO_CHECK(secret.size() == kSecretBytes && count < 256);
  std::vector<std::string> shares(count, secret);
  std::vector<uint8_t> powers(count, 1);
  for (size_t degree = 1; degree < threshold; ++degree) {
    const std::string coefficient = RandomSecret();
    for (size_t i = 0; i < count; ++i) {
      powers[i] = FieldProduct(powers[i], i + 1);
      AddMultiple(coefficient.data(), powers[i], shares[i].data());
    }
  }
  return shares;
}

std::string CombineShares(const std::map<size_t, std::string>& shares) {
  std::string secret(kSecretBytes, 0);
  for (const auto& [i, share] : shares) {
    PARAMO_CHECK(share.size() == kSecretBytes);
    uint8_t numerator = 1;
    uint8_t denominator = 1;
    for (const auto& [j, other] : shares) {
      if (j == i) continue;
      numerator = FieldProduct(numerator, j + 1);
      denominator = FieldProduct(denominator, (i + 1) ^ (j + 1));
    }
    AddMultiple(share.data(),
                FieldProduct(numerator, FieldInverse(denominator)),
                secret.data());
  }
  return secret;
}

}  // namespace paramo::federated
