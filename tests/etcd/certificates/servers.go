// This file starts the servers under test, and finds out whether they accept a certificate.

package main

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// Generous, because test machines are small and detcd is not optimised there. No verdict is taken from a timeout.
const timeout = time.Minute

// A server is etcd or detcd. It reads its TLS files from the parent of its working directory.
type server struct {
	program, clientAddress, peerAddress string
	// The request that gets an answer on the peer port.
	peerRequest string
	process     *exec.Cmd
	exited      chan struct{}
}

const versionRequest = "GET /version HTTP/1.0\r\n\r\n"

// launch starts the program in a new directory within dir, after prepare has run there.
func (s *server) launch(dir string, flags []string, prepare func(dir string)) {
	s.process = exec.CommandContext(interrupted, s.program, flags...)
	// No proxy settings and no ETCD_ variables.
	s.process.Dir, s.process.Env = must(os.MkdirTemp(dir, "")), []string{}
	log := must(os.Create(filepath.Join(s.process.Dir, filepath.Base(s.program)+".log")))
	defer log.Close()
	s.process.Stdout, s.process.Stderr = log, log
	prepare(s.process.Dir)
	check(s.process.Start())
	process, exited := s.process, make(chan struct{})
	s.exited = exited
	go func() { _ = process.Wait(); close(exited) }()
}

func (s *server) stop() {
	if s.exited != nil {
		_ = s.process.Process.Kill()
		<-s.exited
		check(os.RemoveAll(filepath.Join(s.process.Dir, "data")))
	}
}

// fileFlags returns the flags for the TLS files of the client port (prefix "") or the peer port ("peer-").
func fileFlags(dir, prefix string) []string {
	crl := map[string]string{"": "--client-crl-file=", "peer-": "--peer-crl-file="}[prefix]
	return []string{"--" + prefix + "cert-file=" + dir + "/crt", "--" + prefix + "key-file=" + dir + "/key",
		"--" + prefix + "trusted-ca-file=" + dir + "/ca", crl + dir + "/crl"}
}

// start runs a cluster of one member, and returns whether it becomes ready or exits.
func (s *server) start(dir string, flags []string) bool {
	client, peer := "https://"+s.clientAddress, "https://"+s.peerAddress
	s.launch(dir, slices.Concat(flags, []string{"--name=m", "--data-dir=data", "--initial-cluster=m=" + peer,
		"--listen-client-urls=" + client, "--advertise-client-urls=" + client, "--listen-peer-urls=" + peer,
		"--initial-advertise-peer-urls=" + peer, "--heartbeat-interval=20", "--election-timeout=100",
		"--enable-grpc-gateway=false"}), func(string) {})
	for end := time.Now().Add(timeout); time.Now().Before(end); {
		log := must(os.ReadFile(filepath.Join(s.process.Dir, filepath.Base(s.program)+".log")))
		if bytes.Contains(log, []byte("ready to serve client requests")) {
			return true
		}
		select {
		case <-s.exited:
			return false
		case <-time.After(20 * time.Millisecond):
		}
	}
	panic(s.program + " neither became ready nor exited")
}

// ask presents a chain at a port. It returns the server's certificate if the request is answered, and otherwise nil.
func ask(address, request string, c *chain) []byte {
	connection := tls.Client(must(net.Dial("tcp", address)), &tls.Config{
		InsecureSkipVerify:   true,
		MaxVersion:           c.tlsVersion,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &c.presented, nil },
	})
	defer connection.Close()
	check(connection.SetDeadline(time.Now().Add(timeout)))
	_, err := connection.Write([]byte(request))
	if err == nil {
		_, err = io.ReadFull(connection, make([]byte, 1))
	}
	if os.IsTimeout(err) {
		panic(err)
	} else if err != nil {
		return nil
	}
	return connection.ConnectionState().PeerCertificates[0].Raw
}

// dials returns whether the server accepts each chain from a peer that it connects to. The server is told to join a
// cluster with one member for each chain, and asks them all for the member list. These members are Unix sockets, so
// they can have any host name without a DNS lookup.
func (s *server) dials(dir string, flags []string, chains []*chain) map[int]bool {
	verdicts := map[int]bool{}
	for attempt := 0; len(verdicts) < len(chains); attempt++ {
		if attempt > 5 {
			panic(fmt.Sprintf("%s dialled only %d of %d peers", s.program, len(verdicts), len(chains)))
		}
		s.dialRemaining(dir, flags, chains, verdicts)
	}
	return verdicts
}

type verdict struct {
	index    int
	accepted bool
}

func (s *server) dialRemaining(dir string, flags []string, chains []*chain, verdicts map[int]bool) {
	const own = "unixs://own:1"
	members, sockets, results := []string{"m=" + own}, map[int]string{}, make(chan verdict, len(chains))
	for index, c := range chains {
		if _, known := verdicts[index]; !known {
			sockets[index] = fmt.Sprintf("%s:%d", c.host, 2+index)
			members = append(members, fmt.Sprintf("m%d=unixs://%s", index, sockets[index]))
		}
	}
	var listeners []net.Listener
	s.launch(dir, slices.Concat(flags, []string{"--name=m", "--data-dir=data", "--initial-cluster-state=existing",
		"--initial-cluster=" + strings.Join(members, ","), "--listen-peer-urls=" + own,
		"--initial-advertise-peer-urls=" + own, "--listen-client-urls=unix://client:1",
		"--advertise-client-urls=unix://client:1"}), func(dir string) {
		for index, socket := range sockets {
			listener := must(net.Listen("unix", filepath.Join(dir, socket)))
			listeners = append(listeners, listener)
			go func() {
				if accepted, known := present(listener, chains[index]); known {
					results <- verdict{index, accepted}
				}
			}()
		}
	})
	defer func() {
		s.stop()
		for _, listener := range listeners {
			listener.Close()
		}
	}()
	for exited, end := s.exited, time.After(timeout); len(verdicts) < len(chains); {
		select {
		case result := <-results:
			verdicts[result.index] = result.accepted
		case <-exited:
			// The last verdicts may still be on their way.
			exited, end = nil, time.After(time.Second)
		case <-end:
			return
		}
	}
}

// present serves a chain until a connection either sends a request or fails in the handshake. One that is merely closed
// says nothing, since the server may have run out of time.
func present(listener net.Listener, c *chain) (accepted, known bool) {
	defer listener.Close()
	config := &tls.Config{
		MaxVersion:     c.tlsVersion,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &c.presented, nil },
	}
	for {
		connection, err := listener.Accept()
		if err != nil {
			return false, false
		}
		_, err = io.ReadFull(tls.Server(connection, config), make([]byte, 1))
		connection.Close()
		if !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) && !errors.Is(err, syscall.EPIPE) {
			return err == nil, true
		}
	}
}
