// Command certificates generates certificates, chains and key files, and compares detcd's verdicts with etcd's.
//
//	certificates -etcd PROGRAM -detcd PROGRAM -ports A,B,C,D [-cases N] [-seed N] [-v]
//
// Each chain is presented by a client, by a connecting peer and by a listening peer, and is given to
// `detcd check-certs`. One pair of servers judges a hundred chains. For every four chains there is also a pair of
// certificate and key files, and for every twenty-five a CA or CRL file. The seed decides everything but the keys.
// The exit status is 1 if there is a difference that docs/reference/differences.md does not list; the files are then
// kept.
package main

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

var (
	etcdProgram  = flag.String("etcd", "", "absolute path of etcd")
	detcdProgram = flag.String("detcd", "", "absolute path of detcd")
	ports        = flag.String("ports", "", "four free loopback ports")
	caseCount    = flag.Int("cases", 40, "number of chains; from 100 on, also slow keys, openssl and keytool")
	seed         = flag.Uint64("seed", 1, "seed of the cases")
	verbose      = flag.Bool("v", false, "print each chain with the verdict of detcd check-certs")

	interrupted, _ = signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
)

// The rows of docs/reference/differences.md.
const (
	weakKeys     = "Weak keys"
	revokedPeers = "Revoked peers"
	tlsFiles     = "TLS file formats"
	mappedIPs    = "IPv4-mapped addresses"
)

// The chains of one batch are judged with one of these lists of allowed names.
var allowedNames = [][]string{
	nil,
	{"--client-cert-allowed-hostname=one.etcd,127.0.0.2", "--peer-cert-allowed-cn=other,member"},
	nil,
	{"--peer-cert-allowed-hostname=127.0.0.1,A_b.etcd"},
}

type comparison struct {
	dir     string
	servers [2]*server
	// A valid chain, whose leaf is also the servers' own certificate.
	good        *chain
	counts      map[string]int
	unexplained int
}

func main() {
	flag.Parse()
	port := strings.Split(*ports, ",")
	if len(port) != 4 || *etcdProgram == "" || *detcdProgram == "" {
		flag.Usage()
		os.Exit(2)
	}
	c := comparison{dir: must(os.MkdirTemp("", "certs")), counts: map[string]int{}}
	for index, request := range []string{versionRequest, "detcd/1\n" + strings.Repeat("\x01", 24)} {
		c.servers[index] = &server{program: []string{*etcdProgram, *detcdProgram}[index], peerRequest: request,
			clientAddress: "127.0.0.1:" + port[2*index], peerAddress: "127.0.0.1:" + port[2*index+1]}
	}
	c.run()
	for _, outcome := range slices.Sorted(maps.Keys(c.counts)) {
		fmt.Printf("%6d  %s\n", c.counts[outcome], outcome)
	}
	if c.unexplained > 0 {
		fmt.Printf("%d unexplained differences with seed %d; the files are in %s\n", c.unexplained, *seed, c.dir)
		os.Exit(1)
	}
	check(os.RemoveAll(c.dir))
}

func (c *comparison) run() {
	defer c.stop()
	random := rand.New(rand.NewPCG(*seed, 0))
	c.good = newDraft(random, 2, "cfssl").sign()
	var pairs []pair
	var chains []*chain
	if *caseCount >= 100 {
		pairs, chains = fromTools(c.dir)
	}
	for index := range *caseCount {
		chains = append(chains, drawChain(random, index))
	}
	for range *caseCount / 4 {
		pairs = append(pairs, drawPair(random))
	}
	for index, batch := range slices.Collect(slices.Chunk(chains, 100)) {
		c.compareChains(batch, allowedNames[index%len(allowedNames)])
	}
	c.comparePairs(pairs)
	forms := slices.Concat(pemForms, caForms)
	// The last index stands for a CRL in PEM.
	for _, index := range random.Perm(len(forms) + 1)[:min(len(forms)+1, *caseCount/25)] {
		dir, file := c.newFiles(nil), "ca"
		form := form{"a CRL in PEM", true, func(der string) string { return block("X509 CRL", []byte(der)) }}
		if index < len(forms) {
			form = forms[index]
		} else {
			file = "crl"
		}
		write(dir, file, form.apply(string(must(os.ReadFile(filepath.Join(dir, file))))))
		c.judge("CA or CRL file", dir+": "+form.name, "", fileFormat(form.lenient), func(s *server) bool {
			defer s.stop()
			return s.start(dir, bothPorts(dir)) && ask(s.clientAddress, versionRequest, c.good) != nil
		})
	}
}

func (c *comparison) stop() {
	for _, s := range c.servers {
		s.stop()
	}
}

func write(dir, name, contents string) {
	check(os.WriteFile(filepath.Join(dir, name+".new"), []byte(contents), 0o600))
	check(os.Rename(filepath.Join(dir, name+".new"), filepath.Join(dir, name)))
}

func bothPorts(dir string) []string {
	return slices.Concat(fileFlags(dir, ""), fileFlags(dir, "peer-"))
}

// newFiles returns a new directory with the servers' own pair, and with the CAs and the CRL for these chains.
func (c *comparison) newFiles(chains []*chain) string {
	dir, trusted, revoked := must(os.MkdirTemp(c.dir, "")), slices.Clone(c.good.trusted), [][]byte{}
	for _, chain := range chains {
		// A CA that Go cannot parse would keep etcd from starting.
		trusted = append(trusted, slices.DeleteFunc(slices.Clone(chain.trusted), func(der []byte) bool {
			_, err := x509.ParseCertificate(der)
			return err != nil
		})...)
		revoked = append(revoked, chain.revoked...)
	}
	write(dir, "ca", blocks(trusted))
	write(dir, "crl", string(revocationList(revoked)))
	write(dir, "crt", blocks(c.good.presented.Certificate))
	write(dir, "key", block("PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(c.good.presented.PrivateKey))))
	return dir
}

// start starts both servers, and checks that they accept a valid chain.
func (c *comparison) start(dir string, flags []string) {
	for _, s := range c.servers {
		if !s.start(dir, flags) || ask(s.clientAddress, versionRequest, c.good) == nil ||
			ask(s.peerAddress, s.peerRequest, c.good) == nil {
			panic(fmt.Sprintf("%s does not accept a valid chain; see %s", s.program, s.process.Dir))
		}
	}
}

// judge compares the two verdicts, and returns detcd's. stricter names the row of docs/reference/differences.md by
// which detcd may reject what etcd accepts, and lenient the row that allows the opposite.
func (c *comparison) judge(kind, what, stricter, lenient string, accepts func(*server) bool) bool {
	etcd, detcd := accepts(c.servers[0]), accepts(c.servers[1])
	switch {
	case etcd == detcd:
		c.counts[kind+map[bool]string{true: ": both accept", false: ": both reject"}[etcd]]++
	case etcd && stricter != "":
		c.counts[fmt.Sprintf("%s: only etcd accepts (%s)", kind, stricter)]++
	case detcd && lenient != "":
		c.counts[fmt.Sprintf("%s: only detcd accepts (%s)", kind, lenient)]++
	default:
		c.unexplained++
		fmt.Printf("DIFFERENT %s: etcd accepts %t, detcd %t: %s\n", kind, etcd, detcd, what)
	}
	return detcd
}

// fileFormat returns tlsFiles if only detcd reads the file.
func fileFormat(onlyDetcdReads bool) string {
	if onlyDetcdReads {
		return tlsFiles
	}
	return ""
}

// mappedAddress returns mappedIPs if Go cannot parse one of the certificates because of an IPv4-mapped address.
func mappedAddress(certificates [][]byte) string {
	for _, der := range certificates {
		if _, err := x509.ParseCertificate(der); err != nil && strings.Contains(err.Error(), "IPv4-mapped") {
			return mappedIPs
		}
	}
	return ""
}

// weakness returns weakKeys if one of the certificates has a P-224 key or a short RSA key.
func weakness(certificates ...[]byte) string {
	for _, der := range certificates {
		if parsed, err := x509.ParseCertificate(der); err == nil {
			if key, ok := parsed.PublicKey.(*rsa.PublicKey); ok && key.N.BitLen() < 2048 {
				return weakKeys
			}
			if key, ok := parsed.PublicKey.(*ecdsa.PublicKey); ok && key.Params().BitSize < 256 {
				return weakKeys
			}
		}
	}
	return ""
}

func (c *comparison) compareChains(chains []*chain, allowed []string) {
	dir := c.newFiles(chains)
	flags := slices.Concat(bothPorts(dir), allowed)
	dialled := map[*server]map[int]bool{}
	for _, s := range c.servers {
		dialled[s] = s.dials(dir, flags, chains)
	}
	offline := checkCerts(dir, flags, chains)
	c.start(dir, flags)
	defer c.stop()
	for index, chain := range chains {
		notes := strings.Join(chain.notes, "; ")
		what := fmt.Sprintf("%s/%d.pem %v: %s\n    %s", dir, index, allowed, notes, offline[index])
		if *verbose {
			fmt.Println(what)
		}
		stricter := weakness(slices.Concat(chain.presented.Certificate, chain.trusted)...)
		lenient := mappedAddress(chain.presented.Certificate)
		accepted := c.judge("client", what, stricter, lenient, func(s *server) bool {
			return ask(s.clientAddress, versionRequest, chain) != nil
		})
		leaf, err := x509.ParseCertificate(chain.presented.Certificate[0])
		public := chain.presented.PrivateKey.(crypto.Signer).Public().(interface{ Equal(crypto.PublicKey) bool })
		// Without the private key, check-certs cannot see that it is the wrong one.
		if strings.HasPrefix(offline[index], "ok") != accepted && (err != nil || public.Equal(leaf.PublicKey)) {
			c.unexplained++
			fmt.Printf("DIFFERENT check-certs: detcd accepts %t: %s\n", accepted, what)
		}
		// Both servers would look up the DNS names of a peer whose address is not in its certificate.
		if err != nil || len(leaf.DNSNames) == 0 || leaf.VerifyHostname("127.0.0.1") == nil {
			c.judge("connecting peer", what, stricter, lenient, func(s *server) bool {
				return ask(s.peerAddress, s.peerRequest, chain) != nil
			})
		}
		if stricter == "" && chain.revoked != nil {
			stricter = revokedPeers
		}
		c.judge("listening peer", what, stricter, lenient, func(s *server) bool { return dialled[s][index] })
	}
}

// checkCerts returns the line that `detcd check-certs` prints for each chain as a client's.
func checkCerts(dir string, flags []string, chains []*chain) []string {
	command := exec.Command(*detcdProgram, append([]string{"check-certs"}, flags...)...)
	for index, chain := range chains {
		write(dir, fmt.Sprint(index, ".pem"), blocks(chain.presented.Certificate))
		command.Args = append(command.Args, fmt.Sprint("--client=", index, ".pem"))
	}
	command.Dir, command.Env = dir, []string{}
	output, _ := command.CombinedOutput()
	lines := slices.DeleteFunc(strings.Split(string(output), "\n"), func(line string) bool {
		return !strings.Contains(line, " as a connecting client: ")
	})
	if len(lines) != len(chains) {
		panic("detcd check-certs printed: " + string(output))
	}
	return lines
}

// comparePairs replaces the files of running servers. Both read them for each handshake as they do at the start, and a
// server has accepted them if it presents the new certificate.
func (c *comparison) comparePairs(pairs []pair) {
	dir := c.newFiles(nil)
	c.start(dir, bothPorts(dir))
	defer c.stop()
	own := c.good.presented.Certificate[0]
	previous := map[*server][]byte{c.servers[0]: own, c.servers[1]: own}
	for _, p := range pairs {
		write(dir, "crt", p.certificate)
		write(dir, "key", p.key)
		stricter := ""
		if first, _ := pem.Decode([]byte(p.certificate)); first != nil {
			stricter = weakness(first.Bytes)
		}
		c.judge("own certificate and key", p.note, stricter, fileFormat(p.lenient), func(s *server) bool {
			served := ask(s.clientAddress, versionRequest, c.good)
			if served == nil || bytes.Equal(served, previous[s]) {
				return false
			}
			previous[s] = served
			return true
		})
	}
}
