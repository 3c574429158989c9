package main

// Certificates are encoded by hand, because x509.CreateCertificate refuses to write faulty ones.

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	cryptorand "crypto/rand"
	"crypto/rsa"
	_ "crypto/sha1"
	"crypto/x509"
	"encoding/asn1"
	"slices"
	"sync"
)

func element(tag byte, parts ...[]byte) []byte {
	value := asn1.RawValue{Class: int(tag >> 6), IsCompound: tag&0x20 != 0, Tag: int(tag & 0x1f), Bytes: slices.Concat(parts...)}
	return must(asn1.Marshal(value))
}

func sequence(parts ...[]byte) []byte    { return element(0x30, parts...) }
func text(tag byte, value string) []byte { return element(tag, []byte(value)) }
func integer(value int64) []byte         { return must(asn1.Marshal(value)) }
func oid(dotted string) []byte           { return element(6, must(must(x509.ParseOID(dotted)).MarshalBinary())) }

// retag returns a copy of an element with another tag.
func retag(tag byte, encoded []byte) []byte { return append([]byte{tag}, encoded[1:]...) }

var (
	null = element(5)
	yes  = element(1, []byte{0xff})
)

func attribute(id string, value []byte) []byte { return element(0x31, sequence(oid(id), value)) }
func commonName(value string) []byte           { return sequence(attribute("2.5.4.3", text(12, value))) }

type extension struct {
	id       string
	critical bool
	value    []byte
}

type certificate struct {
	version             int64
	serial              []byte
	subject             []byte
	notBefore, notAfter []byte
	key                 crypto.Signer
	extensions          []extension
	issuer              *certificate
	hash                crypto.Hash
	// The salt length of RSA-PSS; 0 selects PKCS #1.
	salt int
	// These replace what follows from the fields above.
	issuerName, publicKey, outerAlgorithm []byte
	signingKey                            crypto.Signer
	encoded                               []byte
}

// set adds an extension, or replaces the one with the same identifier. A nil value removes it.
func (c *certificate) set(id string, critical bool, value []byte) {
	c.extensions = slices.DeleteFunc(slices.Clone(c.extensions), func(old extension) bool { return old.id == id })
	if value != nil {
		c.extensions = append(c.extensions, extension{id, critical, value})
	}
}

func or(override, normal []byte) []byte {
	if override != nil {
		return override
	}
	return normal
}

func (c *certificate) encode() []byte {
	if c.encoded != nil {
		return c.encoded
	}
	signer := c.signingKey
	if signer == nil {
		signer = c.issuer.key
	}
	algorithm, options := c.algorithm(signer)
	var version, extensions []byte
	if c.version != 1 {
		version = element(0xa0, integer(c.version-1))
	}
	for _, it := range c.extensions {
		var critical []byte
		if it.critical {
			critical = yes
		}
		extensions = append(extensions, sequence(oid(it.id), critical, element(4, it.value))...)
	}
	if extensions != nil {
		extensions = element(0xa3, sequence(extensions))
	}
	key := or(c.publicKey, must(x509.MarshalPKIXPublicKey(c.key.Public())))
	signed := sequence(version, c.serial, algorithm, or(c.issuerName, c.issuer.subject), sequence(c.notBefore, c.notAfter), c.subject, key, extensions)
	signature := must(crypto.SignMessage(signer, cryptorand.Reader, signed, options))
	c.encoded = sequence(signed, or(c.outerAlgorithm, algorithm), element(3, []byte{0}, signature))
	return c.encoded
}

func (c *certificate) algorithm(signer crypto.Signer) ([]byte, crypto.SignerOpts) {
	index := slices.Index([]crypto.Hash{crypto.SHA1, crypto.SHA256, crypto.SHA384, crypto.SHA512}, c.hash)
	switch signer.(type) {
	case *ecdsa.PrivateKey:
		return sequence(oid("1.2.840.10045.4." + []string{"1", "3.2", "3.3", "3.4"}[index])), c.hash
	case *rsa.PrivateKey:
		if c.salt == 0 || c.hash == crypto.SHA1 {
			return sequence(oid("1.2.840.113549.1.1."+[]string{"5", "11", "12", "13"}[index]), null), c.hash
		}
		hash := sequence(oid("2.16.840.1.101.3.4.2."+"0123"[index:index+1]), null)
		mask := sequence(oid("1.2.840.113549.1.1.8"), hash)
		parameters := sequence(element(0xa0, hash), element(0xa1, mask), element(0xa2, integer(int64(c.salt))))
		return sequence(oid("1.2.840.113549.1.1.10"), parameters), &rsa.PSSOptions{SaltLength: c.salt, Hash: c.hash}
	}
	return sequence(oid("1.3.101.112")), crypto.Hash(0)
}

func ed25519Key(number int) crypto.Signer { return ed25519Keys()[number] }

var ed25519Keys = sync.OnceValue(func() (keys []crypto.Signer) {
	for number := range 256 {
		keys = append(keys, ed25519.NewKeyFromSeed(bytes.Repeat([]byte{byte(number)}, 32)))
	}
	return keys
})

// These keys differ from run to run, which changes no verdict.
var otherKeys = sync.OnceValue(func() (keys []crypto.Signer) {
	for _, curve := range []elliptic.Curve{elliptic.P224(), elliptic.P256(), elliptic.P256(), elliptic.P384(), elliptic.P521()} {
		keys = append(keys, must(ecdsa.GenerateKey(curve, cryptorand.Reader)))
	}
	for _, bits := range []int{1024, 2040, 2048, 2048, 2056} {
		keys = append(keys, must(rsa.GenerateKey(cryptorand.Reader, bits)))
	}
	return keys
})
