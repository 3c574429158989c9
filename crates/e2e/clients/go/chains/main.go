// Generates certificate chains, and prints each as a line of JSON with the verdict of Go's TLS stack.
//
// Usage: chains SEED COUNT
package main

import (
	"bufio"
	"bytes"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"errors"
	"log"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strconv"
	"time"
)

var now = time.Date(2027, 1, 15, 12, 0, 0, 0, time.UTC)

type testCase struct {
	Themes    []string `json:"themes"`
	Now       int64    `json:"now"`
	Roots     [][]byte `json:"roots"`
	Presented [][]byte `json:"presented"`
	// The name that the leaf must have as a server. Empty for a client.
	Host       string `json:"host"`
	Error      string `json:"error"`
	CommonName string `json:"common_name"`
	// Every valid path has an RSA key below 2,048 bits or a P-224 key.
	Weak bool `json:"weak"`
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: chains SEED COUNT")
	}
	seed, count := must(strconv.ParseUint(os.Args[1], 10, 64)), must(strconv.ParseUint(os.Args[2], 10, 64))
	output := bufio.NewWriter(os.Stdout)
	for index := range count {
		source := random{rand.New(rand.NewPCG(seed, index))}
		generated := generate(source)
		for slices.ContainsFunc(slices.Concat(generated.Roots, generated.Presented), hasKnownDifference) {
			generated = generate(source)
		}
		if err := generated.verify(); err != nil {
			generated.Error = err.Error()
		}
		must(output.Write(append(must(json.Marshal(generated)), '\n')))
	}
	must(0, output.Flush())
}

// verify applies the checks that crypto/tls applies to the certificates of a handshake.
func (c *testCase) verify() error {
	options := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), CurrentTime: now, DNSName: c.Host}
	if c.Host == "" {
		options.KeyUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	}
	for _, der := range c.Roots {
		if root, err := x509.ParseCertificate(der); err == nil {
			options.Roots.AddCert(root)
		}
	}
	var leaf *x509.Certificate
	for _, der := range c.Presented {
		certificate, err := x509.ParseCertificate(der)
		if err != nil {
			return err
		}
		if key, isRSA := certificate.PublicKey.(*rsa.PublicKey); isRSA && key.N.BitLen() > 8192 {
			return errors.New("RSA key is too large")
		}
		if leaf == nil {
			leaf = certificate
		} else {
			options.Intermediates.AddCert(certificate)
		}
	}
	paths, err := leaf.Verify(options)
	if err != nil {
		return err
	}
	switch leaf.PublicKey.(type) {
	case *rsa.PublicKey, *ecdsa.PublicKey, ed25519.PublicKey:
	default:
		return errors.New("unsupported type of public key")
	}
	c.CommonName = leaf.Subject.CommonName
	c.Weak = !slices.ContainsFunc(paths, func(path []*x509.Certificate) bool { return !slices.ContainsFunc(path, isWeak) })
	return nil
}

// hasKnownDifference finds the violations of RFC 5280 that docs/design/certificates.md lists.
func hasKnownDifference(der []byte) bool {
	certificate, err := x509.ParseCertificate(der)
	if err != nil {
		return false
	}
	hasHostBits := func(networks []*net.IPNet) bool {
		return len(networks) > 1 && slices.ContainsFunc(networks, func(it *net.IPNet) bool { return !it.IP.Mask(it.Mask).Equal(it.IP) })
	}
	return hasHostBits(certificate.PermittedIPRanges) || hasHostBits(certificate.ExcludedIPRanges) ||
		certificate.Version < 3 && bytes.Contains(der, oid(hugeIdentifier))
}

func isWeak(certificate *x509.Certificate) bool {
	switch key := certificate.PublicKey.(type) {
	case *rsa.PublicKey:
		return key.N.BitLen() < 2048
	case *ecdsa.PublicKey:
		return key.Params().BitSize < 256
	}
	return false
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
