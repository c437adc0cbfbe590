#include "common/link/tls_link.h"

#include <openssl/err.h>

#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/tls/credentials.h"
#include "common/tls/permissions.h"
#include "common/tls/x509.h"

namespace paramo::link {
namespace {

constexpr size_t kReadAheadBytes = 68 << 10;  // four records per system call

class TlsLink final : public Link {
 public:
  TlsLink(std::unique_ptr<Link> plain, tls::Credentials& credentials, Side side,
          AdmitPeer admit)
      : plain_(std::move(plain)),
        material_(credentials.Current()),
        admit_(std::move(admit)),
        ssl_(SSL_new(material_->context.get())) {
    SSL* ssl = ssl_.get();
    BIO* bio = BIO_new(BioMethod());
    PARAMO_CHECK(ssl != nullptr && bio != nullptr);
    BIO_set_data(bio, this);
    SSL_set_bio(ssl, bio, bio);
    SSL_set_mode(ssl, SSL_MODE_ENABLE_PARTIAL_WRITE |
                          SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER);
    SSL_set_read_ahead(ssl, 1);
    SSL_set_default_read_buffer_len(ssl, kReadAheadBytes);
    // A peer is a client or a worker, and both have client certificates.
    SSL_set_purpose(ssl, X509_PURPOSE_SSL_CLIENT);
    // Closing a socket with an unread ticket would discard the unsent data.
    SSL_set_num_tickets(ssl, 0);
    (side == Side::kAccepting ? SSL_set_accept_state
                              : SSL_set_connect_state)(ssl);
  }

  // With the restrictions of HTTP/2, and without resumption.
  void AllowTls12() {
    SSL_set_min_proto_version(ssl_.get(), TLS1_2_VERSION);
    SSL_set_cipher_list(ssl_.get(), "ECDHE+AESGCM:ECDHE+CHACHA20");
    SSL_set_options(ssl_.get(), SSL_OP_NO_RENEGOTIATION | SSL_OP_NO_TICKET);
  }

  // SelectHttp2 in common/tls/material.cc looks for this mark.
  void DeclineHttp2() { SSL_set_app_data(ssl_.get(), this); }

  absl::StatusOr<size_t> Read(std::span<std::byte> bytes) override {
    size_t moved = 0;
    if (Handshake()) {
      Check(SSL_read_ex(ssl_.get(), bytes.data(), bytes.size(), &moved));
      drained_ = moved == 0;
    }
    PARAMO_RETURN_IF_ERROR(failure_);
    return moved;
  }

  absl::StatusOr<size_t> Write(std::span<const std::byte> bytes) override {
    size_t moved = 0;
    if (Handshake()) {
      Check(SSL_write_ex(ssl_.get(), bytes.data(), bytes.size(), &moved));
    }
    PARAMO_RETURN_IF_ERROR(failure_);
    return moved;
  }

  pollfd ReadEvent() const override {
    if (!established_) return HandshakeEvent();
    pollfd event = plain_->ReadEvent();
    // Buffered bytes do not make the socket readable.
    if (!drained_ && SSL_has_pending(ssl_.get())) event.events |= POLLOUT;
    return event;
  }
  pollfd WriteEvent() const override {
    return established_ ? plain_->WriteEvent() : HandshakeEvent();
  }

 private:
  pollfd HandshakeEvent() const {
    return SSL_want_read(ssl_.get()) ? plain_->ReadEvent()
                                     : plain_->WriteEvent();
  }

  // Returns whether data may flow.
  bool Handshake() {
    ERR_clear_error();
    if (failure_.ok() && !established_ && Check(SSL_do_handshake(ssl_.get()))) {
      established_ = true;
      failure_ = CheckPeer();
    }
    return established_ && failure_.ok();
  }

  absl::Status CheckPeer() const {
    const auto* chain = SSL_get0_verified_chain(ssl_.get());
    std::string pem;
    for (int i = 0; i < sk_X509_num(chain); ++i) {
      pem += tls::ToPem(PEM_write_bio_X509, sk_X509_value(chain, i));
    }
    PARAMO_ASSIGN_OR_RETURN(const auto peer, material_->CheckPeer(pem));
    return admit_(peer, pem);
  }

  // Returns whether an OpenSSL call succeeded, and records a fatal error.
  bool Check(int result) {
    if (result == 1) return true;
    const int error = SSL_get_error(ssl_.get(), result);
    if (error == SSL_ERROR_ZERO_RETURN) {
      failure_.Update(absl::UnavailableError("connection closed"));
    } else if (error != SSL_ERROR_WANT_READ && error != SSL_ERROR_WANT_WRITE) {
      failure_.Update(
          absl::UnavailableError("TLS: " + tls::TakeOpenSslError()));
    }
    return false;
  }

  // Moves OpenSSL's records through plain_.
  template <auto kMove, int kRetryFlag, typename Byte, typename Char>
  static int MoveRecords(BIO* bio, Char* data, size_t size, size_t* moved) {
    TlsLink& self = *static_cast<TlsLink*>(BIO_get_data(bio));
    const auto result =
        (*self.plain_.*kMove)({reinterpret_cast<Byte*>(data), size});
    self.failure_.Update(result.status());
    *moved = result.value_or(0);
    BIO_clear_retry_flags(bio);
    if (result.ok() && *moved == 0) {
      BIO_set_flags(bio, kRetryFlag | BIO_FLAGS_SHOULD_RETRY);
    }
    return *moved > 0;
  }

  static const BIO_METHOD* BioMethod() {
    static const BIO_METHOD* const method = [] {
      BIO_METHOD* made = BIO_meth_new(BIO_TYPE_SOURCE_SINK, "paramo link");
      BIO_meth_set_read_ex(made,
                           MoveRecords<&Link::Read, BIO_FLAGS_READ, std::byte>);
      BIO_meth_set_write_ex(
          made, MoveRecords<&Link::Write, BIO_FLAGS_WRITE, const std::byte>);
      BIO_meth_set_ctrl(made, [](BIO*, int command, long, void*) -> long {
        return command == BIO_CTRL_FLUSH;
      });
      return made;
    }();
    return method;
  }

  const std::unique_ptr<Link> plain_;
  const std::shared_ptr<const tls::Material> material_;
  const AdmitPeer admit_;
  const tls::Owned<SSL> ssl_;
  bool established_ = false;
  bool drained_ = false;  // the last Read found no complete record
  absl::Status failure_;  // the first one; permanent
};

}  // namespace

std::unique_ptr<Link> Secure(std::unique_ptr<Link> plain,
                             const Security& security, Side side) {
  if (security.credentials == nullptr) return plain;
  const auto admit = [group = security.group](
                         const tls::Identity& peer,
                         const std::string& /*chain*/) -> absl::Status {
    PARAMO_RETURN_IF_ERROR(
        tls::CheckMethod(peer, "paramo.v1.Rendezvous/PollGroup"));
    return peer.CheckName(group);
  };
  return std::make_unique<TlsLink>(std::move(plain), *security.credentials,
                                   side, admit);
}

std::unique_ptr<Link> AcceptTlsClient(std::unique_ptr<Link> plain,
                                      const tls::CredentialsPtr& credentials,
                                      AdmitPeer admit, HttpVersion http) {
  auto link = std::make_unique<TlsLink>(std::move(plain), *credentials,
                                        Side::kAccepting, std::move(admit));
  link->AllowTls12();
  if (http == HttpVersion::k1) link->DeclineHttp2();
  return link;
}

}  // namespace paramo::link
