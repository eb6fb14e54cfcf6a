// This file draws certificate chains: a valid one in the style of a common tool, changed by a few traits.

package main

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

const (
	subjectKeyID        = "2.5.29.14"
	keyUsage            = "2.5.29.15"
	altNames            = "2.5.29.17"
	basicConstraints    = "2.5.29.19"
	nameConstraints     = "2.5.29.30"
	certificatePolicies = "2.5.29.32"
	policyMappings      = "2.5.29.33"
	authorityKeyID      = "2.5.29.35"
	policyConstraints   = "2.5.29.36"
	extendedKeyUsage    = "2.5.29.37"
	inhibitAnyPolicy    = "2.5.29.54"
	serverAuth          = "1.3.6.1.5.5.7.3.1"
	clientAuth          = "1.3.6.1.5.5.7.3.2"
	commonName          = "2.5.4.3"
	day                 = 24 * time.Hour
)

var isCA = tlv(1, []byte{0xff})

// A chain is one case: what a remote end presents, and what the server under test is told to trust and revoke.
type chain struct {
	notes            []string
	presented        tls.Certificate
	trusted, revoked [][]byte
	// The host at which it is dialled as a peer.
	host       string
	tlsVersion uint16
}

// A draft is a chain that is not signed yet. Its links begin with the leaf.
type draft struct {
	*rand.Rand
	chain
	links []*template
	// These run after signing, when presented has all links but the root, and trusted has the root.
	finally []func()
}

func pick[T any](d *draft, choices ...T) T { return choices[d.IntN(len(choices))] }

func (d *draft) note(format string, values ...any) {
	d.notes = append(d.notes, fmt.Sprintf(format, values...))
}
func (d *draft) leaf() *template { return d.links[0] }
func (d *draft) root() *template { return d.links[len(d.links)-1] }
func (d *draft) any() *template  { return pick(d, d.links...) }
func (d *draft) ca() *template   { return pick(d, d.links[min(1, len(d.links)-1):]...) }
func (d *draft) sometimes() bool { return d.IntN(4) == 0 }

func (d *draft) some(most int, choices ...string) (picked []string) {
	for range 1 + d.IntN(most) {
		picked = append(picked, pick(d, choices...))
	}
	return picked
}

// set sets an extension and notes it.
func (d *draft) set(t *template, id string, critical bool, value []byte) {
	t.set(id, critical, value)
	d.note("%s has %s = %x, critical %t", t.name, id, value, critical)
}

// newTemplate returns a valid leaf or CA with the extensions that the named tool gives it by default.
func (d *draft) newTemplate(name, style string) *template {
	t := &template{name: name, version: 3, from: utc(-day), end: utc(day), key: newKey("P-256"), hash: crypto.SHA256}
	t.serial = integer(2 + d.Int64N(1<<62))
	cn, usage, constraints := name, []byte{2, 0xa4}, seq(isCA)
	if name == "leaf" {
		cn, usage, constraints = "member", []byte{5, 0xa0}, seq()
		t.set(altNames, false, seq(each([]string{"IP:127.0.0.1", "DNS:one.etcd"}, generalName)))
	}
	t.subject = seq(attribute("2.5.4.10", text(0x13, fmt.Sprint(d.Uint64()))), attribute(commonName, text(0x0c, cn)))
	t.set(subjectKeyID, false, tlv(4, t.serial))
	switch style {
	case "kubeadm", "cfssl":
		if style == "kubeadm" {
			t.key = newKey("RSA-2048")
		}
		t.set(keyUsage, true, tlv(3, usage))
		t.set(basicConstraints, true, constraints)
		if name == "leaf" {
			t.set(extendedKeyUsage, false, seq(oid(serverAuth), oid(clientAuth)))
		}
	case "openssl req":
		t.set(basicConstraints, true, seq(isCA))
	case "keytool":
		t.hash = crypto.SHA384
		if name != "leaf" {
			t.set(basicConstraints, false, seq(isCA, integer(1<<31-1)))
		}
	}
	return t
}

// newDraft returns a valid chain with this many certificates.
func newDraft(random *rand.Rand, length int, style string) *draft {
	d := &draft{Rand: random, chain: chain{host: "127.0.0.1"}}
	d.tlsVersion = pick[uint16](d, tls.VersionTLS12, tls.VersionTLS13)
	for _, name := range []string{"leaf", "ca1", "ca2", "ca3", "ca4"}[:length] {
		d.links = append(d.links, d.newTemplate(name, style))
	}
	for index, link := range d.links[1:] {
		d.links[index].set(authorityKeyID, false, seq(tlv(0x80, link.serial)))
	}
	d.note("%d certificates as by %s, %s", length, style, tls.VersionName(d.tlsVersion))
	return d
}

func (d *draft) sign() *chain {
	for index, link := range d.links {
		der := link.signedBy(d.links[min(index+1, len(d.links)-1)])
		if link == d.root() {
			d.trusted = append(d.trusted, der)
		}
		if link != d.root() || index == 0 {
			d.presented.Certificate = append(d.presented.Certificate, der)
		}
	}
	d.presented.PrivateKey = d.leaf().key
	for _, step := range d.finally {
		step()
	}
	return &d.chain
}

var traits = []func(*draft){
	keyKind, signature, purposes, constraints, usages, hosts, limitedNames, policies, validity, subject, version,
	otherExtension, serialNumber, arrangement, changedByte, bystander, oddKey, limitedNames, hosts, bystander,
}

// drawChain returns case number index. The traits take turns, so that even a small sample has each.
func drawChain(random *rand.Rand, index int) *chain {
	length := []int{1, 2, 2, 2, 3, 3, 3, 4, 5}[random.IntN(9)]
	d := newDraft(random, length, []string{"kubeadm", "cfssl", "openssl req", "keytool"}[random.IntN(4)])
	traits[index%len(traits)](d)
	for d.sometimes() {
		pick(d, traits...)(d)
	}
	return d.sign()
}

func keyKind(d *draft) {
	t := d.any()
	kind := pick(d, "P-224", "P-384", "P-521", "P-521", "Ed25519", "RSA-1024", "RSA-2048", "RSA-2304", "RSA-3072")
	if *caseCount >= 100 && d.IntN(8) == 0 {
		kind = pick(d, "RSA-8192", "RSA-8704")
	}
	t.key = newKey(kind)
	d.note("%s has a key %s", t.name, kind)
}

func signature(d *draft) {
	index := d.IntN(max(1, len(d.links)-1))
	t, kind := d.links[index], pick(d, "P-256", "P-384", "P-521", "RSA-2048", "RSA-2048")
	d.links[min(index+1, len(d.links)-1)].key = newKey(kind)
	t.hash = pick(d, crypto.SHA1, crypto.SHA224, crypto.SHA256, crypto.SHA384, crypto.SHA512, crypto.SHA512)
	t.salt = pick(d, 0, 0, t.hash.Size(), t.hash.Size(), 20)
	d.note("%s is signed by %s with %s, salt %d", t.name, kind, t.hash, t.salt)
}

func purposes(d *draft) {
	ids := d.some(2, serverAuth, serverAuth, clientAuth, clientAuth, "2.5.29.37.0", "1.3.6.1.5.5.7.3.3",
		"1.3.6.1.4.1.311.10.3.3", "1.2.3")
	d.set(d.any(), extendedKeyUsage, d.sometimes(), seq(each(ids[d.IntN(10)/9:], oid)))
}

func constraints(d *draft) {
	limit := integer(pick[int64](d, 0, 0, 1, 1, 2, 300, -1))
	value := pick(d, nil, seq(), seq(tlv(1, []byte{0})), seq(tlv(1, []byte{1})), seq(limit), seq(isCA))
	if d.IntN(2) == 0 {
		d.set(d.ca(), basicConstraints, true, seq(isCA, limit))
	} else {
		d.set(d.any(), basicConstraints, d.sometimes(), value)
	}
}

func usages(d *draft) {
	value := pick(d, []byte{7, 0x80}, []byte{2, 4}, []byte{1, 2}, []byte{5, 0x20}, []byte{0}, []byte{0, 0},
		[]byte{7, 0, 0x80}, []byte{6, 0, 0x40}, []byte{0, 0x86, 0}, []byte{7, 0x84})
	d.set(d.any(), keyUsage, true, tlv(3, value))
}

func hosts(d *draft) {
	names := d.some(3, "DNS:*.etcd", "DNS:*.etcd", "DNS:ONE.etcd", "DNS:*", "DNS:*.*", "DNS:o*.etcd", "DNS:one.*",
		"DNS:one.etcd.", "DNS:*.one.etcd", "DNS:etcd", "DNS:a_b.etcd", "DNS:127.0.0.1", "DNS:", "DNS:.etcd",
		"DNS:one.etcd:2380", "DNS:\xe4.etcd", "DNS:-a.etcd", "DNS:a-.etcd", "DNS:one.1", "IP:127.0.0.1",
		"IP:::ffff:127.0.0.1", "IP:::1", "IP:127.0.0.2", "rawIP:12345", "otherName:a@b", "dirName:a", "email:a",
		"URI:spiffe://etcd/one", "URI:urn:a:b", "URI:http://a..b/", "URI:http://a b/", "URI:http://a:b/", "URI::a",
		"URI:a/%zz", "URI:https://[::1]:1/")
	d.host = pick(d, "one.etcd", "one.etcd", "One.ETCD", "one.etcd.", "a.one.etcd", "etcd", "a_b.etcd", "127.0.0.1",
		"-a.etcd", "a-.etcd", "one.1")
	d.leaf().set(altNames, d.sometimes(), pick(d, seq(each(names, generalName)), seq(each(names, generalName)),
		seq(each(names, generalName), generalName("IP:127.0.0.1")), seq(each(names[1:], generalName))))
	d.note("leaf has some of the SANs %q and is dialled at %s", names, d.host)
}

func limitedNames(d *draft) {
	kind := pick(d, [2][]string{
		{"DNS:etcd", "DNS:.etcd", "DNS:ONE.etcd", "DNS:two.etcd", "DNS:tcd", "DNS:", "DNS:etcd.", "DNS:*.etcd"},
		{"DNS:one.etcd", "DNS:*.etcd", "DNS:etcd", "DNS:a.one.etcd", "DNS:other", "DNS:one.etcd."},
	}, [2][]string{
		{"IP:127.0.0.0/8", "IP:10.0.0.0/8", "IP:0.0.0.0/0", "IP:::/0", "IP:127.0.0.1/32",
			"rawIP:\x7f\x00\x00\x00\xff\x00\xff\x00"},
		{"IP:127.0.0.2", "IP:10.1.1.1", "IP:::1", "IP:::ffff:127.0.0.1", "DNS:one.etcd"},
	}, [2][]string{
		{"email:etcd", "email:.etcd", "email:a@etcd", "email:\"a\"@ETCD", "email:@etcd", "URI:etcd", "dirName:a"},
		{"email:a@etcd", "email:A@etcd", "email:a@one.etcd", "email:a", "email:a..b@etcd", "email:\"a b\"@etcd"},
	}, [2][]string{
		{"URI:etcd", "URI:.etcd", "URI:other", "URI:127.0.0.1", "DNS:etcd", "dirName:a", "otherName:a"},
		{"URI:spiffe://etcd/a", "URI:https://u@One.etcd:1/", "URI:urn:a", "URI:https://127.0.0.1/", "DNS:one.etcd"},
	})
	ca, value := d.ca(), []byte{}
	for _, tag := range pick(d, []byte{0xa0}, []byte{0xa0}, []byte{0xa1}, []byte{0xa0, 0xa1}) {
		subtrees := d.some(2, kind[0]...)
		value = append(value, tlv(tag, each(subtrees, func(s string) []byte { return seq(generalName(s)) }))...)
		d.note("%s %s %q", ca.name, map[byte]string{0xa0: "permits", 0xa1: "excludes"}[tag], subtrees)
	}
	ca.set(nameConstraints, !d.sometimes(), seq(value))
	t, names := pick(d, d.leaf(), d.leaf(), d.any()), append(d.some(2, kind[1]...), "IP:127.0.0.1")
	t.set(altNames, false, seq(each(names, generalName)))
	d.note("%s has the SANs %q", t.name, names)
}

func policies(d *draft) {
	const anyPolicy = "2.5.29.32.0"
	limit := func(tag byte) []byte { return pick(d, nil, tlv(tag, []byte{0}), tlv(tag, []byte{byte(d.IntN(4))})) }
	for _, t := range d.links {
		if ids := slices.Compact(d.some(2, "1.2.1", "1.2.1", "1.2.2", anyPolicy)); d.IntN(8) > 0 {
			d.set(t, certificatePolicies, d.sometimes(), seq(each(ids, func(id string) []byte { return seq(oid(id)) })))
		}
		if !d.sometimes() {
			d.set(t, policyConstraints, true, seq(limit(0x80), limit(0x81)))
		}
		if d.sometimes() {
			d.set(t, inhibitAnyPolicy, true, integer(d.Int64N(2)))
		}
		if d.sometimes() {
			from, to := pick(d, "1.2.1", "1.2.2"), pick(d, "1.2.1", "1.2.2", "1.2.2", anyPolicy)
			d.set(t, policyMappings, true, seq(seq(oid(from), oid(to))))
		}
	}
}

func validity(d *draft) {
	t := d.any()
	value := pick(d, utc(-time.Hour), utc(time.Hour), text(0x18, "99991231235959Z"), text(0x17, "500101000000Z"),
		text(0x17, "491231235959Z"), text(0x18, "00010101000000Z"), text(0x17, "4901010000Z"),
		text(0x17, at(time.Hour).Format("060102150405+0200")), text(0x17, at(-time.Hour).Format("060102150405-0200")),
		text(0x17, "490101000000+0000"), text(0x18, "20990101000000.5Z"), text(0x17, "490230000000Z"))
	if d.sometimes() {
		t.from = value
	} else {
		t.end = value
	}
	d.note("%s is valid from %s to %s", t.name, t.from[2:], t.end[2:])
}

func subject(d *draft) {
	t, member := d.any(), attribute(commonName, text(0x0c, "member"))
	name := pick(d, text(0x13, "member"), text(0x14, "member"), text(0x16, "member"), text(0x0c, "Member"),
		text(0x1e, "\x00m\x00e\x00m\x00b\x00e\x00r"), text(0x13, "a_b"), text(0x13, "*.a&b"), text(0x14, "\xe4"),
		text(0x0c, "\xe4"), text(0x12, "12 3"), text(0x1c, "\x00\x00\x00m"), text(0x1a, "member"), text(0x0c, ""))
	if d.sometimes() {
		// Values that are no strings, valid and malformed.
		name = pick(d, tlv(1, []byte{0xff}), tlv(1, []byte{1}), integer(-1), text(2, "123456789"), bits([]byte{1}),
			tlv(3, []byte{1, 1}), text(4, "member"), tlv(5), text(5, "x"), oid("1.2.3"), tlv(6), utc(0),
			text(0x17, "soon"), seq(text(0x0c, "member")))
	}
	cn := attribute(commonName, name)
	attributes := pick(d, cn, cn, cn, slices.Concat(cn, member), slices.Concat(member, cn), tlv(0x31), nil,
		slices.Concat(member, attribute("2.5.4.45", bits([]byte{1}))))
	t.subject = seq(attribute("2.5.4.10", text(0x13, fmt.Sprint(d.Uint64()))), attributes)
	if t.name == "leaf" && attributes == nil {
		t.subject = seq()
	}
	d.note("%s has the subject %q", t.name, t.subject)
}

func version(d *draft) {
	t := d.any()
	if t.version = pick[int64](d, 1, 1, 1, 2, 4); !d.sometimes() {
		t.extensions = nil
	}
	d.note("%s has version %d and %d extensions", t.name, t.version, len(t.extensions))
}

func otherExtension(d *draft) {
	t, uri := d.any(), generalName("URI:http://ca.invalid/")
	e := pick(d, extension{id: "1.2.3.4", value: tlv(5)},
		extension{id: "2.16.840.1.113730.1.1", value: bits([]byte{64})},
		extension{id: "2.25.329800735698586629295641978511506172918", value: tlv(5)},
		extension{id: "2.5.29.31", value: seq(seq(tlv(0xa0, tlv(0xa0, uri))))},
		extension{id: "2.5.29.31", value: seq(seq(tlv(0xa0, tlv(0xa1))))},
		extension{id: "1.3.6.1.5.5.7.1.1", value: seq(seq(oid("1.3.6.1.5.5.7.48.1"), uri))},
		extension{id: "2.5.29.18", value: seq(uri)}, extension{id: subjectKeyID, value: tlv(4, []byte{1})},
		extension{id: authorityKeyID, value: seq(tlv(0x80, []byte{2}))},
		extension{id: certificatePolicies, value: seq(seq(oid("2.25.329800735698586629295641978511506172918")))})
	d.set(t, e.id, d.IntN(3) == 0, pick(d, e.value, e.value, e.value, e.value, []byte{}, append(e.value, 0)))
	if d.IntN(10) == 0 {
		t.extensions = append(t.extensions, e)
		d.note("twice")
	}
}

func serialNumber(d *draft) {
	t, unique := d.any(), fmt.Sprint(d.Uint64())
	t.serial = text(2, pick(d, "\x00", "\x80"+unique, "\x00\x80"+unique, "\x00\x01"+unique,
		strings.Repeat(unique, 2), unique))
	d.note("%s has the serial number %x", t.name, t.serial[2:])
	if digits := t.serial[2:]; len(digits) > 1 && digits[1] != 1 && !d.sometimes() {
		d.revoked = append(d.revoked, t.serial)
		d.note("which is revoked")
	}
}

// arrangement changes which certificates are sent and which are trusted.
func arrangement(d *draft) {
	sent := &d.presented.Certificate
	// reissue returns another certificate with the name and key of a CA.
	reissue := func(change func(*template)) []byte {
		index := 1 + d.IntN(len(d.links)-1)
		twin := *d.links[index]
		change(&twin)
		return twin.signedBy(d.links[min(index+1, len(d.links)-1)])
	}
	expire := func(t *template) { t.end = utc(-time.Hour) }
	steps := []struct {
		note string
		run  func()
	}{
		{"the root is sent too", func() { *sent = append(*sent, d.trusted...) }},
		{"the leaf is sent twice", func() { *sent = append(*sent, (*sent)[0]) }},
		{"the root is sent but not trusted", func() { *sent, d.trusted = append(*sent, d.trusted...), nil }},
		{"only the leaf is trusted", func() { d.trusted = [][]byte{(*sent)[0]} }},
		{"the key is another", func() { d.presented.PrivateKey = newKey("P-256") }},
		{"only the last one sent is trusted", func() { d.trusted = [][]byte{(*sent)[len(*sent)-1]} }},
		{"only the leaf is sent", func() { *sent = (*sent)[:1] }},
		{"the intermediates are reversed", func() { slices.Reverse((*sent)[1:]) }},
		{"the intermediates are trusted, not sent", func() {
			*sent, d.trusted = (*sent)[:1], slices.Concat(d.trusted, (*sent)[1:])
		}},
		{"an expired twin of a CA is sent first", func() { *sent = slices.Insert(*sent, 1, reissue(expire)) }},
		{"an expired twin of a CA is trusted", func() { d.trusted = slices.Insert(d.trusted, 0, reissue(expire)) }},
		{"a namesake of a CA is trusted instead", func() {
			d.trusted = [][]byte{reissue(func(t *template) { t.key = newKey("P-256") })}
		}},
		{"the root is cross-signed, in a loop, by the trusted one", func() {
			other := d.newTemplate("cross", "cfssl")
			*sent = append(*sent, other.signedBy(d.root()), d.root().signedBy(other))
			d.trusted = [][]byte{other.signedBy(other)}
		}},
	}
	if len(d.links) == 1 {
		steps = steps[:5]
	}
	step := pick(d, steps...)
	d.finally = append(d.finally, step.run)
	d.note("%s", step.note)
}

// damage returns a function that changes one byte.
func (d *draft) damage() func([]byte) []byte {
	place, change := d.Uint64(), pick[byte](d, 1, 1, 2, 4, 0x10, 0x20, 0x80, 0xff)
	return func(der []byte) []byte {
		der[place%uint64(len(der))] ^= change
		return der
	}
}

func changedByte(d *draft) {
	t := d.any()
	t.beforeSigning = d.damage()
	if d.sometimes() {
		t.beforeSigning, t.afterSigning = nil, pick(d, d.damage(), func(der []byte) []byte { return append(der, 0) })
	}
	d.note("%s has a changed byte", t.name)
}

// bystander also sends a certificate that no chain needs. The verdict then shows whether the server can parse it.
func bystander(d *draft) {
	other := newDraft(d.Rand, 1, "cfssl")
	other.leaf().key = newKey(pick(d, "Ed25519", "Ed25519", "P-256"))
	pick(d, hosts, limitedNames, policies, validity, subject, otherExtension, constraints, oddKey)(other)
	if !d.sometimes() {
		changedByte(other)
	}
	der := other.sign().presented.Certificate[0]
	d.finally = append(d.finally, func() { d.presented.Certificate = append(d.presented.Certificate, der) })
	d.note("an unrelated certificate is sent too (%s)", strings.Join(other.notes[1:], "; "))
}

// oddKey gives a certificate a public key in a form that some tools write and Go may not read.
func oddKey(d *draft) {
	t, key := d.any(), newKey("P-256").(*ecdsa.PrivateKey)
	ec, p256, point := oid("1.2.840.10045.2.1"), oid("1.2.840.10045.3.1.7"), must(key.PublicKey.Bytes())
	modulus := bits(seq(text(2, "\x00"+strings.Repeat("\xff", 256)), integer(65537)))
	t.key, t.publicKey = key, pick(d,
		seq(seq(ec, p256), bits(elliptic.MarshalCompressed(key.Curve, key.X, key.Y))),
		seq(seq(ec, seq(integer(1))), bits(point)), seq(seq(ec, oid("1.3.132.0.10")), bits(point)),
		seq(seq(ec, p256), bits(point), tlv(5)), seq(seq(oid("1.3.101.113")), bits(point[:57])),
		seq(seq(oid("1.2.840.113549.1.1.10")), modulus), seq(seq(oid("1.2.840.113549.1.1.1")), modulus))
	d.note("%s has the public key %.24x", t.name, t.publicKey)
}
