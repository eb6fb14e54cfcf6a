// This file writes a member's own certificate, key, CA and CRL files in many forms.

package main

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	mathrand "math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// A form is a way to write a file. A lenient one is read by detcd but not by etcd, as docs/reference/differences.md
// says.
type form struct {
	name    string
	lenient bool
	apply   func(file string) string
}

func replacing(old, new string) func(string) string {
	return func(file string) string { return strings.ReplaceAll(file, old, new) }
}

func around(before, after string) func(string) string {
	return func(file string) string { return before + file + after }
}

// pemForms apply to every PEM file.
var pemForms = []form{
	{"plain", false, around("", "")},
	{"CRLF", false, replacing("\n", "\r\n")},
	{"blanks at line ends", false, replacing("\n", " \t\n")},
	{"blank lines", false, replacing("\n", "\n\n")},
	{"indented", false, replacing("\n", "\n  ")},
	{"on one line", false, replacing("\n", " ")},
	{"no last newline", false, strings.TrimSpace},
	{"bag attributes", false, around("Bag Attributes\n    friendlyName: \xe4\nKey Attributes: <No Attributes>\n", "")},
	{"headers", false, replacing("-----\nM", "-----\nComment: a\n\nM")},
	{"a damaged block first", false, around("-----BEGIN CERTIFICATE-----\n!\n-----END CERTIFICATE-----\n", "")},
	{"an unfinished block first", false, around("-----BEGIN CERTIFICATE-----\nMIIB\n", "")},
	{"cut in half", false, func(file string) string { return file[:len(file)/4] }},
	{"DER", false, func(file string) string { first, _ := pem.Decode([]byte(file)); return string(first.Bytes) }},
	{"empty", false, func(string) string { return "" }},
	{"old label", false, replacing(" CERTIFICATE-", " X509 CERTIFICATE-")},
	{"byte order mark", true, around("\ufeff", "")},
}

// caForms apply to the CA file only.
var caForms = []form{
	{"an unfinished block last", false, around("", "-----BEGIN CERTIFICATE-----\nMIIB\n")},
	{"a key too", true, around("", block("PRIVATE KEY", seq()))},
	{"a malformed certificate too", false, around("", block("CERTIFICATE", seq()))},
}

// A pair is the contents of a certificate file and a key file.
type pair struct {
	note, certificate, key string
	lenient                bool
}

// keyFiles returns the ways to write a key, by name.
func keyFiles(d *draft, key any) [][2]string {
	pkcs8 := must(x509.MarshalPKCS8PrivateKey(key))
	encrypted := must(x509.EncryptPEMBlock(rand.Reader, "PRIVATE KEY", pkcs8, []byte("x"), x509.PEMCipherAES128))
	forms := [][2]string{
		{"PKCS #8", block("PRIVATE KEY", pkcs8)},
		{"PKCS #8 labelled RSA", block("RSA PRIVATE KEY", pkcs8)},
		pick(d, [2]string{"encrypted", string(pem.EncodeToMemory(encrypted))},
			[2]string{"another key", block("PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(newKey("P-256"))))}),
	}
	switch key := key.(type) {
	case *rsa.PrivateKey:
		pkcs1 := x509.MarshalPKCS1PrivateKey(key)
		return append(forms, [2]string{"PKCS #1", block("RSA PRIVATE KEY", pkcs1)},
			[2]string{"PKCS #1 labelled as PKCS #8", block("PRIVATE KEY", pkcs1)})
	case *ecdsa.PrivateKey:
		curve := oid(map[int]string{224: "1.3.132.0.33", 256: "1.2.840.10045.3.1.7", 384: "1.3.132.0.34",
			521: "1.3.132.0.35"}[key.Params().BitSize])
		sec1, scalar := block("EC PRIVATE KEY", must(x509.MarshalECPrivateKey(key))), must(key.Bytes())
		java := seq(integer(0), seq(oid("1.2.840.10045.2.1"), curve), tlv(4, seq(integer(1), tlv(4, scalar))))
		bare := func(digits ...[]byte) string {
			return block("EC PRIVATE KEY", seq(integer(1), tlv(4, digits...), tlv(0xa0, curve)))
		}
		return append(forms, [][2]string{{"SEC 1", sec1},
			{"SEC 1 after parameters", block("EC PARAMETERS", curve) + sec1},
			{"PKCS #8 without the public key", block("PRIVATE KEY", java)},
			{"SEC 1 with a leading zero", bare([]byte{0}, scalar)},
			{"SEC 1 without leading zeros", bare(key.D.Bytes())}}...)
	case ed25519.PrivateKey:
		second := seq(integer(1), seq(oid("1.3.101.112")), tlv(4, tlv(4, key.Seed())), tlv(0x81, []byte{0}, key[32:]))
		return append(forms, [2]string{"PKCS #8 version 2", block("PRIVATE KEY", second)})
	}
	return forms
}

func drawPair(random *mathrand.Rand) pair {
	d := newDraft(random, 1+random.IntN(3), "cfssl")
	kind := pick(d, "P-256", "P-256", "P-256", "P-384", "P-521", "Ed25519", "RSA-2048", "P-224", "RSA-1024")
	if *caseCount >= 100 && d.IntN(15) == 0 {
		kind = pick(d, "RSA-2304", "RSA with three primes")
	}
	d.leaf().key = newKey(kind)
	if d.sometimes() {
		pick(d, version, validity, serialNumber, subject, otherExtension)(d)
	}
	chain, key := d.sign(), pick(d, keyFiles(d, d.leaf().key)...)
	p := pair{certificate: blocks(chain.presented.Certificate[:1]), key: key[1]}
	if d.sometimes() {
		p.certificate += p.key
		p.key = p.certificate
		d.note("one file for both")
	} else if d.IntN(2) == 0 {
		file, form := pick(d, &p.certificate, &p.key), pick(d, pemForms...)
		*file, p.lenient = form.apply(*file), form.lenient
		d.note("a file has the form %q", form.name)
	}
	p.note = fmt.Sprintf("%s as %s; %s", kind, key[0], strings.Join(d.notes, "; "))
	return p
}

const (
	opensslReq = "openssl req -x509 -days 1 -subj /CN=member -addext subjectAltName=IP:127.0.0.1,DNS:one.etcd -out crt "
	keytool    = "keytool -genkeypair -keystore p12 -storepass secret -dname CN=member " +
		"-ext san=ip:127.0.0.1,dns:one.etcd "
	fromStore = "; openssl pkcs12 -in p12 -passin pass:secret -nodes -out crt; cp crt key"
)

// recipes make a self-signed crt and its key with real tools.
var recipes = []string{
	opensslReq + "-newkey rsa:2048 -nodes -keyout key",
	"openssl ecparam -genkey -name secp521r1 -out key; " + opensslReq + "-key key -sha512",
	"openssl genrsa -3 -traditional -out key 2048; " + opensslReq + "-key key -sigopt rsa_padding_mode:pss",
	"openssl ecparam -genkey -name prime256v1 -param_enc explicit -out key; " + opensslReq + "-key key",
	opensslReq + "-newkey ed25519 -nodes -keyout key",
	opensslReq + "-newkey ed448 -nodes -keyout key",
	opensslReq + "-newkey rsa-pss -nodes -keyout key",
	keytool + "-keyalg EC" + fromStore,
	keytool + "-keyalg RSA" + fromStore,
}

// fromTools returns the files that openssl and keytool write, and those that Go can present as directly trusted chains.
func fromTools(dir string) (pairs []pair, chains []*chain) {
	for _, recipe := range recipes {
		if _, err := exec.LookPath(strings.Fields(recipe)[0]); err != nil {
			fmt.Println("SKIPPED:", err)
			continue
		}
		command := exec.Command("sh", "-ec", recipe)
		command.Dir = must(os.MkdirTemp(dir, "tool"))
		if output, err := command.CombinedOutput(); err != nil {
			panic(fmt.Sprintf("%s: %v: %s", recipe, err, output))
		}
		read := func(name string) []byte { return must(os.ReadFile(filepath.Join(command.Dir, name))) }
		pairs = append(pairs, pair{note: recipe, certificate: string(read("crt")), key: string(read("key"))})
		if presented, err := tls.X509KeyPair(read("crt"), read("key")); err == nil {
			chains = append(chains, &chain{notes: []string{recipe}, presented: presented,
				trusted: presented.Certificate, host: "one.etcd", tlsVersion: tls.VersionTLS13})
		}
	}
	return pairs, chains
}
