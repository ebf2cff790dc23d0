#pragma once

#include <cstdint>
#include <fstream>
#include <map>
#include <stdexcept>
#include <string>
#include <string_view>
#include <vector>

#include "peercore/crypto/secret.hpp"
#include "peercore/crypto/x25519.hpp"

/// The path of tests/data; tests/CMakeLists.txt writes the definition.
const char* test_data_folder();

namespace peercore::crypto {

inline std::string from_hex(std::string_view hex) {
  std::string bytes;
  for (std::size_t i = 0; i + 1 < hex.size(); i += 2) {
    bytes.push_back(static_cast<char>(std::stoi(std::string(hex.substr(i, 2)), nullptr, 16)));
  }
  return bytes;
}

inline Secret secret_of(std::string_view bytes) {
  Secret secret;
  if (bytes.size() != secret.bytes.size()) {
    throw std::invalid_argument("a secret has 32 bytes");
  }
  std::copy(bytes.begin(), bytes.end(), secret.bytes.begin());
  return secret;
}

inline DhKeyPair dh_pair(std::string_view secret) { return DhKeyPair(secret_of(secret)); }

/// One block of a file of vectors: lines of a name and bytes in hexadecimal digits. Names may repeat.
class Vector {
 public:
  void add(const std::string& name, const std::string& hex) { values_[name].push_back(from_hex(hex)); }
  [[nodiscard]] bool has(const std::string& name) const { return values_.contains(name); }
  [[nodiscard]] const std::string& one(const std::string& name) const { return values_.at(name).at(0); }
  [[nodiscard]] const std::vector<std::string>& all(const std::string& name) const { return values_.at(name); }

 private:
  std::map<std::string, std::vector<std::string>> values_;
};

/// The blocks of a file under tests/data, which blank lines part; '#' begins a comment.
inline std::vector<Vector> read_vectors(const std::string& name) {
  std::ifstream file(std::string(test_data_folder()) + "/" + name);
  if (!file) {
    throw std::runtime_error("no such file of vectors: " + name);
  }
  std::vector<Vector> vectors;
  bool inside = false;
  for (std::string line; std::getline(file, line);) {
    if (line.empty() || line.front() == '#') {
      inside = inside && !line.empty();
      continue;
    }
    if (!inside) {
      vectors.emplace_back();
      inside = true;
    }
    const std::size_t space = line.find(' ');
    vectors.back().add(line.substr(0, space), space == std::string::npos ? "" : line.substr(space + 1));
  }
  return vectors;
}

}  // namespace peercore::crypto
