// This file writes certificates field by field, because crypto/x509 refuses to write most of the interesting ones.

package main

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	_ "crypto/sha1"
	"crypto/x509"
	"encoding/asn1"
	"encoding/pem"
	"math/big"
	"net/netip"
	"slices"
	"strings"
	"time"
)

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func tlv(tag byte, parts ...[]byte) []byte {
	der := must(asn1.Marshal(bytes.Join(parts, nil)))
	der[0] = tag
	return der
}

func seq(parts ...[]byte) []byte       { return tlv(0x30, parts...) }
func text(tag byte, s string) []byte   { return tlv(tag, []byte(s)) }
func integer(n int64) []byte           { return must(asn1.Marshal(n)) }
func oid(dotted string) []byte         { return tlv(6, must(must(x509.ParseOID(dotted)).MarshalBinary())) }
func bits(value []byte) []byte         { return tlv(3, []byte{0}, value) }
func utc(fromNow time.Duration) []byte { return text(0x17, at(fromNow).Format("060102150405Z")) }
func at(fromNow time.Duration) time.Time {
	return time.Now().UTC().Add(fromNow)
}

func block(label string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: label, Bytes: der}))
}

func blocks(certificates [][]byte) (file string) {
	for _, der := range certificates {
		file += block("CERTIFICATE", der)
	}
	return file
}

// generalName encodes a name in openssl's notation, such as DNS:one.etcd or IP:10.0.0.0/8.
func generalName(name string) []byte {
	kind, value, _ := strings.Cut(name, ":")
	switch kind {
	case "IP":
		if network, err := netip.ParsePrefix(value); err == nil {
			mask := make([]byte, network.Addr().BitLen()/8)
			for bit := range network.Bits() {
				mask[bit/8] |= 0x80 >> (bit % 8)
			}
			return tlv(0x87, network.Addr().AsSlice(), mask)
		}
		return tlv(0x87, netip.MustParseAddr(value).AsSlice())
	case "dirName":
		return tlv(0xa4, seq(attribute("2.5.4.10", text(0x0c, value))))
	case "otherName":
		return tlv(0xa0, oid("1.3.6.1.4.1.311.20.2.3"), tlv(0xa0, text(0x0c, value)))
	}
	return text(map[string]byte{"email": 0x81, "DNS": 0x82, "URI": 0x86, "rawIP": 0x87}[kind], value)
}

func each(items []string, encode func(string) []byte) (der []byte) {
	for _, item := range items {
		der = append(der, encode(item)...)
	}
	return der
}

func attribute(kind string, value []byte) []byte { return tlv(0x31, seq(oid(kind), value)) }

var rsaKeys = map[string]crypto.Signer{}

// newKey makes a key. There is only one RSA key of each kind, because they take long to make.
func newKey(kind string) crypto.Signer {
	curves := map[string]elliptic.Curve{
		"P-224": elliptic.P224(), "P-256": elliptic.P256(), "P-384": elliptic.P384(), "P-521": elliptic.P521(),
	}
	if curve := curves[kind]; curve != nil {
		return must(ecdsa.GenerateKey(curve, rand.Reader))
	}
	if kind == "Ed25519" {
		return ed25519.NewKeyFromSeed([]byte(rand.Text() + rand.Text())[:32])
	}
	if rsaKeys[kind] == nil {
		shape := map[string][2]int{
			"RSA-1024": {2, 1024}, "RSA-2048": {2, 2048}, "RSA-2304": {2, 2304}, "RSA-3072": {2, 3072},
			"RSA with three primes": {3, 2048}, "RSA-8192": {16, 8192}, "RSA-8704": {17, 8704},
		}[kind]
		rsaKeys[kind] = must(rsa.GenerateMultiPrimeKey(rand.Reader, shape[0], shape[1]))
	}
	return rsaKeys[kind]
}

type extension struct {
	id       string
	critical bool
	value    []byte
}

// A template holds the fields of a certificate, most of them encoded already.
type template struct {
	name                       string
	version                    int64
	serial, subject, from, end []byte
	key                        crypto.Signer
	extensions                 []extension
	// These apply to the issuer's signature. A salt selects RSA-PSS, if the issuer has an RSA key.
	hash crypto.Hash
	salt int
	// These replace what follows from the keys and the issuer, if they are set.
	publicKey, issuer []byte
	// These change the encoding before and after it is signed.
	beforeSigning, afterSigning func([]byte) []byte
}

// set replaces an extension, or removes it if the value is nil.
func (t *template) set(id string, critical bool, value []byte) {
	t.extensions = slices.DeleteFunc(t.extensions, func(e extension) bool { return e.id == id })
	if value != nil {
		t.extensions = append(t.extensions, extension{id, critical, value})
	}
}

func (t *template) algorithm(signer crypto.Signer) ([]byte, crypto.SignerOpts) {
	hashes := []crypto.Hash{crypto.SHA1, crypto.SHA224, crypto.SHA256, crypto.SHA384, crypto.SHA512}
	index := slices.Index(hashes, t.hash)
	switch signer.(type) {
	case *ecdsa.PrivateKey:
		return seq(oid("1.2.840.10045.4." + []string{"1", "3.1", "3.2", "3.3", "3.4"}[index])), t.hash
	case *rsa.PrivateKey:
		if t.salt == 0 || index < 2 || signer.(*rsa.PrivateKey).Size() < 256 {
			return seq(oid("1.2.840.113549.1.1."+[]string{"5", "14", "11", "12", "13"}[index]), tlv(5)), t.hash
		}
		hash := seq(oid("2.16.840.1.101.3.4.2."+[]string{"1", "2", "3"}[index-2]), tlv(5))
		mask := seq(oid("1.2.840.113549.1.1.8"), hash)
		parameters := seq(tlv(0xa0, hash), tlv(0xa1, mask), tlv(0xa2, integer(int64(t.salt))))
		return seq(oid("1.2.840.113549.1.1.10"), parameters), &rsa.PSSOptions{Hash: t.hash, SaltLength: t.salt}
	}
	return seq(oid("1.3.101.112")), crypto.Hash(0)
}

func (t *template) signedBy(issuer *template) []byte {
	algorithm, options := t.algorithm(issuer.key)
	var version, extensions []byte
	if t.version != 1 {
		version = tlv(0xa0, integer(t.version-1))
	}
	for _, e := range t.extensions {
		var critical []byte
		if e.critical {
			critical = tlv(1, []byte{0xff})
		}
		extensions = append(extensions, seq(oid(e.id), critical, tlv(4, e.value))...)
	}
	if extensions != nil {
		extensions = tlv(0xa3, seq(extensions))
	}
	issuerName, publicKey := t.issuer, t.publicKey
	if issuerName == nil {
		issuerName = issuer.subject
	}
	if publicKey == nil {
		publicKey = must(x509.MarshalPKIXPublicKey(t.key.Public()))
	}
	signed := seq(version, t.serial, algorithm, issuerName, seq(t.from, t.end), t.subject, publicKey, extensions)
	if t.beforeSigning != nil {
		signed = t.beforeSigning(signed)
	}
	der := seq(signed, algorithm, bits(must(crypto.SignMessage(issuer.key, rand.Reader, signed, options))))
	if t.afterSigning != nil {
		der = t.afterSigning(der)
	}
	return der
}

// revocationList returns a DER CRL with these encoded serial numbers.
func revocationList(serials [][]byte) []byte {
	algorithm, entries := seq(oid("1.3.101.112")), seq(must(asn1.Marshal(big.NewInt(1))), utc(-time.Hour))
	for _, serial := range serials {
		entries = append(entries, seq(serial, utc(-time.Hour))...)
	}
	// Neither server checks the signature.
	list := seq(integer(1), algorithm, seq(), utc(-time.Hour), utc(time.Hour), seq(entries))
	return seq(list, algorithm, bits(make([]byte, 64)))
}
