#pragma once

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <memory>
#include <string>
#include <string_view>

#include "peercore/base/iso_time.hpp"
#include "peercore/base/short_text.hpp"
#include "peercore/crdt/hlc.hpp"

namespace peercore::crdt {

enum class Status : std::uint8_t { active, tombstone };

/// A list of texts in one block of bytes: for each its length (32 bits, this machine's byte order) and its bytes.
/// A view: valid as long as the block. Equal lists have equal bytes.
class TextList {
 public:
  class Iterator {
   public:
    explicit Iterator(const char* at) noexcept : at_(at) {}
    [[nodiscard]] std::string_view operator*() const noexcept { return {at_ + kHeader, length()}; }
    Iterator& operator++() noexcept {
      at_ += kHeader + length();
      return *this;
    }
    friend bool operator==(const Iterator&, const Iterator&) = default;

   private:
    static constexpr std::size_t kHeader = sizeof(std::uint32_t);
    [[nodiscard]] std::uint32_t length() const noexcept {
      std::uint32_t value = 0;
      std::memcpy(&value, at_, sizeof value);
      return value;
    }

    const char* at_;
  };

  TextList() = default;
  /// `bytes` is what `append` or `write` made.
  TextList(std::string_view bytes, std::uint32_t size) noexcept : bytes_(bytes), size_(size) {}

  static void append(std::string& bytes, std::string_view text);
  /// The same into `size_of(text)` bytes; returns their end.
  static char* write(char* at, std::string_view text) noexcept {
    const auto length = static_cast<std::uint32_t>(text.size());
    std::memcpy(at, &length, sizeof length);
    return copy_text(at + sizeof length, text);
  }
  [[nodiscard]] static std::size_t size_of(std::string_view text) noexcept {
    return sizeof(std::uint32_t) + text.size();
  }

  [[nodiscard]] Iterator begin() const noexcept { return Iterator(bytes_.data()); }
  [[nodiscard]] Iterator end() const noexcept { return Iterator(bytes_.data() + bytes_.size()); }
  [[nodiscard]] std::uint32_t size() const noexcept { return size_; }
  [[nodiscard]] std::string_view bytes() const noexcept { return bytes_; }
  friend bool operator==(const TextList& a, const TextList& b) noexcept { return a.bytes_ == b.bytes_; }

 private:
  std::string_view bytes_;
  std::uint32_t size_ = 0;
};

/// A vector clock in one block of bytes: for each node its count (64 bits), the length of its name (32 bits) and the
/// name. Nodes are sorted by name, each there once, counts are above zero: absent means zero. A view.
class ClockView {
 public:
  struct Item {
    std::string_view node;
    std::int64_t count = 0;
  };
  class Iterator {
   public:
    explicit Iterator(const char* at) noexcept : at_(at) {}
    [[nodiscard]] Item operator*() const noexcept {
      Item item{{at_ + kHeader, length()}, 0};
      std::memcpy(&item.count, at_, sizeof item.count);
      return item;
    }
    Iterator& operator++() noexcept {
      at_ += kHeader + length();
      return *this;
    }
    friend bool operator==(const Iterator&, const Iterator&) = default;

   private:
    static constexpr std::size_t kHeader = sizeof(std::int64_t) + sizeof(std::uint32_t);
    [[nodiscard]] std::uint32_t length() const noexcept {
      std::uint32_t value = 0;
      std::memcpy(&value, at_ + sizeof(std::int64_t), sizeof value);
      return value;
    }

    const char* at_;
  };

  ClockView() = default;
  ClockView(std::string_view bytes, std::uint32_t size) noexcept : bytes_(bytes), size_(size) {}

  /// Appends one item; the caller appends in the order of names and leaves out counts of zero.
  static void append(std::string& bytes, std::string_view node, std::int64_t count);
  /// The same into `size_of(item)` bytes; returns their end.
  static char* write(char* at, const Item& item) noexcept {
    std::memcpy(at, &item.count, sizeof item.count);
    return TextList::write(at + sizeof item.count, item.node);
  }
  [[nodiscard]] static std::size_t size_of(const Item& item) noexcept {
    return sizeof item.count + TextList::size_of(item.node);
  }

  [[nodiscard]] Iterator begin() const noexcept { return Iterator(bytes_.data()); }
  [[nodiscard]] Iterator end() const noexcept { return Iterator(bytes_.data() + bytes_.size()); }
  [[nodiscard]] std::uint32_t size() const noexcept { return size_; }
  [[nodiscard]] std::string_view bytes() const noexcept { return bytes_; }
  /// Zero when absent.
  [[nodiscard]] std::int64_t count_of(std::string_view node) const noexcept;
  /// The sum of all counts. It saturates instead of overflowing.
  [[nodiscard]] std::int64_t sum() const noexcept;
  friend bool operator==(const ClockView& a, const ClockView& b) noexcept { return a.bytes_ == b.bytes_; }

 private:
  std::string_view bytes_;
  std::uint32_t size_ = 0;
};

/// A registry entry as values and views of bytes that it does not own. What a decoder gives and rules
/// take, so that an entry that is not wanted costs no copy.
struct EntryView {
  std::string_view entity_id;
  std::string_view entity_name;
  std::string_view endpoint;
  std::string_view node_id;
  TextList capabilities;
  ClockView clock;
  ZonedTime registered_at;
  ZonedTime last_heartbeat;
  std::int64_t version = 1;
  Hlc hlc;
  Status status = Status::active;
  bool is_signed = false;       ///< there is a signature, be it an empty one
  bool has_public_key = false;  ///< the same for the key
  bool is_signed_v2 = false;    ///< and for the signature of scheme v2
  std::string_view signature;
  std::string_view public_key;
  std::string_view signature_v2;
};

/// An entry that owns its bytes: its texts are inside the object if they are few, which saves a cache
/// miss, else in one allocation. Not thread-safe. One that was moved from may only be assigned to or
/// destroyed. Each text is shorter than 4 GiB, which every bound on what arrives is far below.
class Entry {
 public:
  Entry() = default;
  explicit Entry(const EntryView& view);
  Entry(Entry&&) noexcept = default;
  Entry& operator=(Entry&&) noexcept = default;

  /// Valid until the entry is changed, moved or destroyed.
  [[nodiscard]] EntryView view() const noexcept;
  [[nodiscard]] TextList capabilities() const noexcept;
  [[nodiscard]] std::string_view entity_id() const noexcept { return {texts(), lengths_[at_id]}; }
  [[nodiscard]] std::string_view entity_name() const noexcept { return {texts() + lengths_[at_id], lengths_[at_name]}; }
  [[nodiscard]] std::string_view endpoint() const noexcept {
    return {texts() + lengths_[at_id] + lengths_[at_name], lengths_[at_endpoint]};
  }

  /// Takes over another content without allocating, if its texts are few or need just as many bytes as those that are
  /// there: what a heartbeat or a new stamp changes. Else false, and nothing has changed. `view` must not
  /// point into this entry.
  [[nodiscard]] bool overwrite(const EntryView& view) noexcept;

  [[nodiscard]] std::int64_t last_heartbeat_us() const noexcept { return last_heartbeat_.us; }
  [[nodiscard]] Status status() const noexcept { return status_; }
  /// By either scheme.
  [[nodiscard]] bool is_signed() const noexcept { return is_signed_ || is_signed_v2_; }
  [[nodiscard]] std::int64_t version() const noexcept { return version_; }
  [[nodiscard]] const Hlc& hlc() const noexcept { return hlc_; }
  void set_last_heartbeat(ZonedTime time) noexcept { last_heartbeat_ = time; }
  void set_version(std::int64_t version) noexcept { version_ = version; }

  /// Bytes of all texts.
  [[nodiscard]] std::size_t text_bytes() const noexcept { return text_bytes_; }

 private:
  // Lengths of the parts of `texts_`, in this order.
  enum Part : std::uint8_t {
    at_id,
    at_name,
    at_endpoint,
    at_node,
    at_capabilities,
    at_clock,
    at_signature,
    at_key,
    at_signature_v2
  };
  static constexpr std::size_t kParts = 9;
  static constexpr std::size_t kFewBytes = 144;  ///< an unsigned entry with short ids and a few capabilities

  struct Parts;
  void take_values(const EntryView& view) noexcept;
  void take_texts(const Parts& parts) noexcept;
  [[nodiscard]] const char* texts() const noexcept { return many_texts_ != nullptr ? many_texts_.get() : few_texts_; }

  std::unique_ptr<char[]> many_texts_;  ///< null when they are in `few_texts_`
  char few_texts_[kFewBytes] = {};
  std::size_t text_bytes_ = 0;
  std::uint32_t lengths_[kParts] = {};
  std::uint32_t capability_count_ = 0;
  std::uint32_t clock_size_ = 0;
  ZonedTime registered_at_;
  ZonedTime last_heartbeat_;
  std::int64_t version_ = 1;
  Hlc hlc_;
  Status status_ = Status::active;
  bool is_signed_ = false;
  bool has_public_key_ = false;
  bool is_signed_v2_ = false;
};

}  // namespace peercore::crdt
