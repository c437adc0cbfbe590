// Common names and the PEM files of a TLS directory.
#include <cstdint>
#include <string>

#include "common/base/check.h"
#include "common/tls/x509.h"
#include "tests/fuzz/fuzz_target.h"

PARAMO_FUZZ_TARGET(tls, const uint8_t* data, size_t size) {
  namespace tls = paramo::tls;
  const std::string text(reinterpret_cast<const char*>(data), size);
  if (const auto identity = tls::Identity::Parse(text); identity.ok()) {
    PARAMO_CHECK(identity->authenticated() && identity->ToString() == text);
  }
  if (const auto chain = tls::ParseCertificates(text, "tls.crt"); chain.ok()) {
    const auto identity = tls::IdentityOf(chain->front().get());
    PARAMO_CHECK(!identity.ok() || identity->authenticated());
    tls::ExpiryOf(chain->front().get());
  }
  tls::ParseCrls(text, "ca.crl").IgnoreError();
  return 0;
}
