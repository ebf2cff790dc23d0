#include "peercore/dht/record.hpp"

#include <stdexcept>

#include "peercore/base/big_endian.hpp"
#include "peercore/crypto/link_identity.hpp"
#include "peercore/crypto/sha1.hpp"
#include "peercore/crypto/sha256.hpp"
#include "peercore/dht/message.hpp"

namespace peercore::dht {
namespace {

using crypto::view_of;

constexpr std::string_view kRecordMagic = "PCR1", kPageMagic = "PCP1";
constexpr std::string_view kSigningContext = "peercore dht\n";
constexpr std::size_t kExpiresAt = sizeof(crypto::PublicKey), kNumberAt = kExpiresAt + 8, kBodyAt = kNumberAt + 8;
constexpr std::size_t kSignatureBytes = sizeof(crypto::Signature);
constexpr std::size_t kPageHeaderBytes = kPageMagic.size() + sizeof(crypto::Digest);
constexpr std::size_t kPageEntryBytes = kNumberAt + kSignatureBytes;
static_assert(kMaxPageEntries == (kMaxValueBytes - kPageHeaderBytes) / kPageEntryBytes);
static_assert(kRecordMagic.size() + kBodyAt + kMaxRecordBody + kSignatureBytes <= kMaxValueBytes);

std::string page_header(std::string_view capability) {
  return std::string(kPageMagic).append(view_of(crypto::sha256(capability)));
}

Id key_of_page(std::string_view header, std::size_t page) {
  return key_of(std::string(header) + static_cast<char>(page));
}

void append_number(std::string& out, std::uint64_t number) {
  out.resize(out.size() + 8);
  put_number<8>(&out[out.size() - 8], number);
}

std::string sign(const crypto::KeyPair& owner, std::string bytes, std::uint64_t expires, std::string_view rest) {
  bytes += view_of(owner.public_key());
  append_number(bytes, expires);
  bytes += rest;
  bytes += view_of(owner.sign(std::string(kSigningContext) + bytes));
  return encode_value(Bytes{bytes});
}

// A page's entries are numbered by their expiry.
SignedValue::Entry read_entry(std::string_view bytes) {
  SignedValue::Entry entry;
  std::memcpy(entry.owner.data(), bytes.data(), entry.owner.size());
  entry.number = get_number<8>(&bytes[kExpiresAt]);
  entry.expires = Seconds(static_cast<double>(entry.number));
  entry.bytes = bytes;
  return entry;
}

std::optional<SignedValue> parse_record(std::string_view bytes) {
  const std::string_view rest = bytes.substr(kRecordMagic.size());
  if (rest.size() < kBodyAt + kSignatureBytes) {
    return std::nullopt;
  }
  SignedValue::Entry entry = read_entry(rest);
  entry.number = get_number<8>(&rest[kNumberAt]);
  entry.body = rest.substr(kBodyAt, rest.size() - kBodyAt - kSignatureBytes);
  return SignedValue{record_key(crypto::peer_id_of(entry.owner)), kRecordMagic, {entry}};
}

std::optional<SignedValue> parse_page(std::string_view bytes) {
  if (bytes.size() <= kPageHeaderBytes || (bytes.size() - kPageHeaderBytes) % kPageEntryBytes != 0) {
    return std::nullopt;
  }
  const std::size_t page = static_cast<std::uint8_t>(bytes[kPageHeaderBytes]) % kPages;
  const std::string_view header = bytes.substr(0, kPageHeaderBytes);
  SignedValue parsed{key_of_page(header, page), header, {}};
  for (std::size_t at = kPageHeaderBytes; at < bytes.size(); at += kPageEntryBytes) {
    parsed.entries.push_back(read_entry(bytes.substr(at, kPageEntryBytes)));
    if (parsed.entries.back().owner[0] % kPages != page) {
      return std::nullopt;
    }
  }
  return parsed;
}

}  // namespace

std::optional<SignedValue> SignedValue::parse(std::string_view value) {
  const auto scalar = decode_value(value);
  const std::string_view bytes = scalar && std::holds_alternative<Bytes>(*scalar) ? std::get<Bytes>(*scalar).data : "";
  if (bytes.starts_with(kRecordMagic)) {
    return parse_record(bytes);
  }
  return bytes.starts_with(kPageMagic) ? parse_page(bytes) : std::nullopt;
}

bool SignedValue::verify(const Entry& entry) const {
  const std::size_t end = entry.bytes.size() - kSignatureBytes;
  const std::string message = std::string(kSigningContext).append(header).append(entry.bytes.substr(0, end));
  return crypto::verify({view_of(entry.owner), message, entry.bytes.substr(end)});
}

Id key_of(std::string_view name) {
  const auto digest = crypto::sha1(name);
  if (!digest) {
    throw std::runtime_error("the DHT needs SHA-1, which OpenSSL's configuration forbids");
  }
  return digest.value();
}

Id record_key(std::string_view peer_id) { return key_of(std::string("peercore:").append(peer_id)); }

Id page_key(std::string_view capability, std::size_t page) { return key_of_page(page_header(capability), page); }

std::string sign_record(const crypto::KeyPair& owner, std::uint64_t number, std::uint64_t expires,
                        std::string_view body) {
  std::string rest;
  append_number(rest, number);
  return sign(owner, std::string(kRecordMagic), expires, rest.append(body));
}

std::string sign_page(const crypto::KeyPair& owner, std::string_view capability, std::uint64_t expires) {
  return sign(owner, page_header(capability), expires, {});
}

}  // namespace peercore::dht
