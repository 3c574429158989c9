package main

// Each case starts as a valid chain. One to three themes then vary it, so that about half remain valid and
// most of the others break a single rule.

import (
	"bytes"
	"crypto"
	"crypto/rsa"
	"crypto/x509"
	"fmt"
	"math/big"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"time"
)

const (
	keyUsage         = "2.5.29.15"
	altNames         = "2.5.29.17"
	basicConstraints = "2.5.29.19"
	nameConstraints  = "2.5.29.30"
	policies         = "2.5.29.32"
	policyMappings   = "2.5.29.33"
	policyLimits     = "2.5.29.36"
	extendedUsage    = "2.5.29.37"
	inhibitAny       = "2.5.29.54"
	hugeIdentifier   = "2.25.329800735698586629295641978511506172918"
	anyPolicy        = "2.5.29.32.0"

	mailTag, dnsTag, uriTag, ipTag = 0x81, 0x82, 0x86, 0x87
)

type random struct{ *rand.Rand }

func (r random) oneIn(n int) bool { return r.IntN(n) == 0 }

func pick[T any](r random, choices ...T) T { return choices[r.IntN(len(choices))] }

// word picks from a list that is separated by "|".
func (r random) word(list string) string { return pick(r, strings.Split(list, "|")...) }

// repeat joins between least and most generated elements.
func (r random) repeat(least, most int, generate func() []byte) (joined []byte) {
	for range least + r.IntN(most-least+1) {
		joined = append(joined, generate()...)
	}
	return joined
}

type scenario struct {
	random
	// From the leaf to the root.
	path             []*certificate
	roots, presented []*certificate
	host             string
}

var themes = []struct {
	name   string
	weight int
	vary   func(*scenario)
}{
	{"hosts", 3, (*scenario).varyHosts}, {"constraints", 6, (*scenario).varyConstraints}, {"policies", 5, (*scenario).varyPolicies},
	{"issuers", 2, (*scenario).varyIssuers}, {"usages", 1, (*scenario).varyUsages}, {"dates", 1, (*scenario).varyDates},
	{"keys", 2, (*scenario).varyKeys}, {"subjects", 1, (*scenario).varySubjects}, {"extensions", 2, (*scenario).varyExtensions},
	{"paths", 2, (*scenario).varyPaths}, {"syntax", 3, (*scenario).varyNameSyntax}, {"damage", 2, (*scenario).damageExtension},
}

func generate(r random) testCase {
	s := &scenario{random: r, host: r.word("|a.corp.test")}
	length := pick(r, 1, 2, 2, 2, 3, 3, 3, 3, 4, 4, 4, 5, 6)
	if r.oneIn(150) {
		length = pick(r, 9, 12, 30, 101, 102)
	}
	for index := range length {
		s.path = append(s.path, newCA(fmt.Sprint("certificate ", index), index))
		if index > 0 {
			s.path[index-1].issuer = s.path[index]
		}
	}
	s.leaf().set(basicConstraints, false, pick(r, nil, sequence(), sequence(yes)))
	s.leaf().set(altNames, false, sequence(text(dnsTag, "a.corp.test")))
	s.roots, s.presented = slices.Clone(s.path[length-1:]), slices.Clone(s.path[:max(1, length-r.IntN(2))])

	var weighted []int
	for index, theme := range themes {
		weighted = append(weighted, slices.Repeat([]int{index}, theme.weight)...)
	}
	generated := testCase{Now: now.Unix(), Roots: [][]byte{}}
	for range pick(r, 1, 1, 1, 1, 2, 2, 3) {
		theme := themes[pick(r, weighted...)]
		theme.vary(s)
		generated.Themes = append(generated.Themes, theme.name)
	}
	for _, root := range s.roots {
		// Both sides drop duplicates when they read a CA file.
		if !slices.ContainsFunc(generated.Roots, func(der []byte) bool { return bytes.Equal(der, root.encode()) }) {
			generated.Roots = append(generated.Roots, root.encode())
		}
	}
	for _, presented := range s.presented {
		generated.Presented = append(generated.Presented, presented.encode())
	}
	generated.Host = s.host
	return generated
}

func newCA(name string, key int) *certificate {
	c := &certificate{version: 3, serial: integer(int64(key)), subject: commonName(name), key: ed25519Key(key), hash: crypto.SHA256}
	c.issuer, c.notBefore, c.notAfter = c, utcTime(-time.Hour), utcTime(time.Hour)
	c.set(basicConstraints, true, sequence(yes))
	return c
}

func utcTime(offset time.Duration) []byte { return text(23, now.Add(offset).Format("060102150405Z")) }

func (s *scenario) leaf() *certificate { return s.path[0] }
func (s *scenario) any() *certificate  { return pick(s.random, s.path...) }
func (s *scenario) ca() *certificate   { return pick(s.random, s.path[min(1, len(s.path)-1):]...) }

func address(value string) []byte { return netip.MustParseAddr(value).AsSlice() }

func (s *scenario) varyHosts() {
	group := s.word("etcd-0.etcd ETCD-0.Etcd etcd-0.etcd. *.etcd *.etcd. *.* etcd-*.etcd etcd a.etcd-0.etcd .etcd etcd-0.etcd.. xetcd a.xetcd" +
		"|etcd.0 0.0 *.0 1.2.3 etcd.0. *.2.3 01.2.3.4 *.2.3.4|a_b.c _a.c a-.c -a.c -a.c. *.c a!.c A!.c a.-c *.-c|* a *. . a. A ..")
	names := strings.Fields(group)
	s.host = pick(s.random, names...)
	list := s.repeat(1, 4, func() []byte { return text(dnsTag, pick(s.random, names...)) })
	if s.oneIn(4) {
		s.host = s.word("1.2.3.4|[1.2.3.4]|::1|[::1]|::ffff:1.2.3.4|1.2.3.4.|0:0::1|[::1|1.2.3.5")
		list = s.repeat(1, 3, func() []byte {
			return pick(s.random, element(ipTag, address(s.word("1.2.3.4|::1|::ffff:1.2.3.4|::102:304"))), text(dnsTag, s.host), element(ipTag, address("1.2.3.4")))
		})
	}
	s.leaf().set(altNames, s.oneIn(4), sequence(list))
	if s.oneIn(15) {
		s.leaf().set(altNames, false, nil)
		s.leaf().subject = commonName(s.host)
	}
}

func (s *scenario) altName(tag byte) []byte {
	host := s.word("a.corp.test|a.corp.test|A.Corp.TEST|corp.test|b.a.corp.test|b.corp.test|*.corp.test|*.a.corp.test|acorp.test|other.test")
	switch tag {
	case ipTag:
		return element(tag, address(s.word("10.1.2.3|10.1.2.3|10.1.2.2|10.128.0.1|11.0.0.1|fd00::1|fe00::1|::ffff:10.1.2.3|a01:203::")))
	case mailTag:
		return text(tag, s.word(`ann|Ann|"ann"|a\nn|bob`)+"@"+host)
	case uriTag:
		return text(tag, s.word("spiffe://|https://|https://ann@")+host+s.word("|/app|:8443/app|?x=other.test"))
	}
	return text(tag, host)
}

func (s *scenario) subtree(tag byte) []byte {
	domain := s.word("corp.test|corp.test|.corp.test|CORP.test|a.corp.test|.a.corp.test|b.corp.test|test|other.test|orp.test|")
	switch {
	case s.oneIn(25):
		// A directory name, another name and a registered identifier.
		return sequence(pick(s.random, element(0xa4, commonName("corp")), element(0xa0, oid("1.2.3"), element(0xa0, text(12, "a"))), retag(0x88, oid("1.2.3"))))
	case s.oneIn(40):
		return sequence(text(tag, s.word("corp.test.|.|..test|a b|10.1.2.3|::1|é.test|a@|@a|a@b@c|\n\x00\x00\x00\xff\x00\xff\x00")))
	case tag == ipTag:
		network := netip.MustParsePrefix(s.word("10.0.0.0/8|10.0.0.0/9|10.1.2.3/32|10.1.2.2/31|0.0.0.0/0|11.0.0.0/8|fd00::/8|::/0|::ffff:10.0.0.0/104"))
		mask := make([]byte, network.Addr().BitLen()/8)
		for bit := range network.Bits() {
			mask[bit/8] |= 0x80 >> (bit % 8)
		}
		return sequence(element(tag, network.Addr().AsSlice(), mask))
	case tag == mailTag && s.oneIn(3):
		domain = s.word("ann@a.corp.test|ann@A.CORP.test|Ann@a.corp.test|bob@corp.test")
	}
	return sequence(text(tag, domain))
}

func (s *scenario) varyConstraints() {
	tags := []byte{mailTag, dnsTag, uriTag, ipTag}
	main := pick(s.random, tags...)
	tag := func() byte { return pick(s.random, main, main, main, main, pick(s.random, tags...)) }
	for range pick(s.random, 1, 1, 2) {
		var lists []byte
		for _, list := range pick(s.random, []byte{0xa0}, []byte{0xa0}, []byte{0xa1}, []byte{0xa1}, []byte{0xa0, 0xa1}) {
			lists = append(lists, element(list, s.repeat(min(1, s.IntN(15)), 2, func() []byte { return s.subtree(tag()) }))...)
		}
		pick(s.random, s.ca(), s.ca(), s.any()).set(nameConstraints, s.oneIn(2), sequence(lists))
	}
	s.host = ""
	pick(s.random, s.leaf(), s.leaf(), s.any()).set(altNames, false, sequence(s.repeat(1, 2, func() []byte { return s.altName(tag()) })))
}

// varyNameSyntax gives the leaf an odd name, with or without a CA whose constraints make Go look at it.
func (s *scenario) varyNameSyntax() {
	var name []byte
	switch s.IntN(6) {
	case 0:
		name = text(dnsTag, s.word("|a.|.a|a..b|a b|é|a\x7f|*|a_b|1.2.3.4|a!"))
	case 1:
		name = text(mailTag, s.word("ann|a.b|.a|a.|a..b|a b|a\\ b|a\\@b|\"a b\"|\"a\\\"b\"|\"a|\"\"|\"a\"b|\"a\tb\"|\"a\\\nb\"|\"a\\\tb\"|a+b|a(b||é")+s.word("@a.test|@a.test|@a.test|@a.test|@||@a..b|@a@b|@a."))
	case 2:
		name = pick(s.random, element(ipTag, make([]byte, pick(s.random, 0, 4, 5, 8, 16))), element(0xa4, commonName("a")), element(0xa2, null), null)
	default:
		usually := func(normal, odd string) string { return pick(s.random, normal, normal, s.word(odd)) }
		name = text(uriTag, usually(s.word("spiffe://|https://"), "urn:|urn:a:|//|/|://|1a://|a+b://|a_b://|HTTP://|a:/|///||a/b:")+
			usually("", "ann@|a:b@|a@b@|a b@|a%41@|a%4@|a[@")+
			usually("a.test", "|1.2.3.4|[::1]|[::1|[1.2.3.4]|[::1%25a]|[::1%25]|[a]|[::1]a|a.test.|a..b|a b|a%41|a%25|a%c3%a9|a[b|a]|a{b|a_b|a<b|é")+
			usually("", ":1|:|:a|:1:2|:a:2")+usually("", "/a|/%41|/%4|/%zz|/a b|/\x01|?%zz|#a|#%zz|#\x01|?\x7f|/a:b"))
	}
	s.host = ""
	s.leaf().set(altNames, s.oneIn(3), sequence(name))
	if !s.oneIn(3) {
		s.ca().set(nameConstraints, true, sequence(element(0xa1, sequence(text(dnsTag, "other.test")))))
	}
}

func (s *scenario) varyPolicies() {
	const named = "1.2.1|1.2.1|1.2.2|1.2.3"
	for _, c := range s.path {
		chosen := map[string]bool{}
		list := s.repeat(1, 2, func() []byte {
			policy := s.word(named + "|" + anyPolicy + "|" + anyPolicy + "|" + hugeIdentifier)
			if chosen[policy] && !s.oneIn(30) {
				return nil
			}
			chosen[policy] = true
			return sequence(oid(policy), pick(s.random, nil, sequence(sequence(oid("1.3.6.1.5.5.7.2.1"), text(22, "https://corp.test")))))
		})
		if !s.oneIn(12) {
			c.set(policies, s.oneIn(2), sequence(list))
		}
		if s.oneIn(3) {
			policy := func() []byte { return oid(s.word(strings.Repeat(named+"|", 5) + anyPolicy)) }
			c.set(policyMappings, s.oneIn(2), sequence(s.repeat(1, 2, func() []byte { return sequence(policy(), policy()) })))
		}
		count := func() []byte { return integer(pick[int64](s.random, 0, 0, 0, 0, 1, 1, 2, 3, -1, 1<<40)) }
		if s.oneIn(2) {
			c.set(policyLimits, s.oneIn(2), sequence(pick(s.random, nil, retag(0x80, count()), retag(0x80, count())), pick(s.random, nil, retag(0x81, count()))))
		}
		if s.oneIn(4) {
			c.set(inhibitAny, s.oneIn(2), count())
		}
	}
	if s.oneIn(3) {
		s.selfIssue()
	}
}

// selfIssue gives a certificate the name of its issuer, as when a CA changes its key.
func (s *scenario) selfIssue() {
	c := s.any()
	c.subject = c.issuer.subject
}

func (s *scenario) varyIssuers() {
	c := s.ca()
	switch s.IntN(6) {
	case 0:
		c.set(basicConstraints, s.oneIn(2), pick(s.random, nil, sequence(), sequence(element(1, []byte{0})), sequence(element(1, []byte{1})), sequence(integer(1))))
	case 1, 2:
		c.set(basicConstraints, true, sequence(yes, integer(pick[int64](s.random, 0, 0, 0, 1, 1, 2, 3, -1, 1<<40))))
		if s.oneIn(3) {
			s.selfIssue()
		}
	case 3, 4:
		bits := pick(s.random, []byte{2, 4}, []byte{1, 6}, []byte{7, 0x80}, []byte{1, 2}, []byte{0}, []byte{0, 0}, []byte{7, 0, 0x80}, []byte{6, 0, 0x40}, []byte{3, 4}, []byte{1}, []byte{})
		pick(s.random, c, c, s.leaf()).set(keyUsage, s.oneIn(2), element(3, bits))
	default:
		c = s.any()
		c.version = pick[int64](s.random, 1, 1, 1, 2, 4)
		if !s.oneIn(4) {
			c.extensions = nil
		}
	}
}

func (s *scenario) varyUsages() {
	usage := func() []byte {
		return oid(s.word("1.3.6.1.5.5.7.3.1|1.3.6.1.5.5.7.3.2|1.3.6.1.5.5.7.3.1|1.3.6.1.5.5.7.3.2|2.5.29.37.0|1.3.6.1.5.5.7.3.3|2.16.840.1.113730.4.1|1.2.2147483647|1.2.2147483648"))
	}
	for range 1 + s.IntN(2) {
		s.any().set(extendedUsage, s.oneIn(3), sequence(s.repeat(0, 3, usage)))
	}
}

func (s *scenario) varyDates() {
	date := utcTime(pick(s.random, -time.Second, 0, time.Second, -24*time.Hour, 24*time.Hour))
	if s.oneIn(2) {
		date = pick(s.random,
			text(23, s.word("500101000000Z|491231235959Z|2801010000Z|280101000000|280101000000+0000|280230000000Z|281301000000Z|280101000060Z|2801010000 0Z")),
			text(24, s.word("99991231235959Z|20500101000000Z|20200101000000Z|00010101000000Z|20500101000000.5Z|205001010000Z|20500101000000")))
	}
	c := s.any()
	*pick(s.random, &c.notBefore, &c.notAfter) = date
}

func (s *scenario) varyKeys() {
	for range 1 + s.IntN(2) {
		c := s.any()
		c.key = pick(s.random, otherKeys()...)
	}
	for _, c := range s.path {
		c.hash = pick(s.random, crypto.SHA256, crypto.SHA384, crypto.SHA512)
		c.salt = pick(s.random, 0, 0, 0, c.hash.Size(), c.hash.Size(), 20)
		if key, isRSA := c.issuer.key.(*rsa.PrivateKey); isRSA && key.Size() < 255 {
			c.hash, c.salt = crypto.SHA256, min(c.salt, 32)
		}
	}
	c := s.any()
	switch s.IntN(12) {
	case 0, 1:
		c.hash = crypto.SHA1
	case 2:
		c.signingKey = ed25519Key(255)
	case 3:
		c.outerAlgorithm = sequence(oid("1.2.840.10045.4.3.1"))
	case 4:
		s.leaf().publicKey = s.oddPublicKey()
	case 5:
		unused := newCA("unused", 254)
		unused.publicKey = s.oddPublicKey()
		s.presented = append(s.presented, unused)
	}
}

func (s *scenario) oddPublicKey() []byte {
	key := func(bytes []byte, algorithm ...[]byte) []byte {
		return sequence(sequence(algorithm...), element(3, []byte{0}, bytes))
	}
	modulus := func(bits uint) *big.Int { return new(big.Int).SetBit(big.NewInt(1), int(bits-1), 1) }
	rsaKey := func(bits uint) []byte { return x509.MarshalPKCS1PublicKey(&rsa.PublicKey{N: modulus(bits), E: 3}) }
	rsaID, ecID, p256 := oid("1.2.840.113549.1.1.1"), oid("1.2.840.10045.2.1"), oid("1.2.840.10045.3.1.7")
	point := must(x509.MarshalPKIXPublicKey(otherKeys()[1].Public()))[26:]
	return pick(s.random,
		key(rsaKey(2047), rsaID, null), key(rsaKey(8192), rsaID, null), key(rsaKey(8193), rsaID, null), key(rsaKey(2048), rsaID), key(rsaKey(2048), rsaID, p256),
		key(sequence(integer(-5), integer(3)), rsaID, null), key(sequence(integer(5), integer(0)), rsaID, null),
		key(rsaKey(2048), oid("1.2.840.113549.1.1.10")), key(make([]byte, 57), oid("1.3.101.113")),
		key(make([]byte, 31), oid("1.3.101.112")), key(make([]byte, 32), oid("1.3.101.112"), null),
		key(point, ecID, oid("1.3.132.0.10")), key(point, ecID, oid("1.3.132.0.34")), key(point, ecID, sequence()),
		key(append([]byte{2}, point[1:33]...), ecID, p256), key(append(bytes.Clone(point[:64]), point[64]^1), ecID, p256))
}

func (s *scenario) varySubjects() {
	value := func() []byte {
		return pick(s.random,
			text(12, s.word("root|Jürgen|根|\xff|a\x00b|")), text(19, s.word("root|*.a & b|a_b|a@b|(1+1=2?)")), text(20, s.word("root|J\xfcrgen|J\xc3\xbc")),
			text(30, s.word("\x00r\x00o|\x68\x39|\x00r\x00\x00|\x00r\x00|\xd8\x3d\xde\x00|\xff\xfe|\xfd\xd0|\xff\xfd")), text(22, s.word("a@b|é")), text(18, s.word("1 2|a")),
			text(12, "ann"), pick(s.random, text(28, "\x00\x00\x00r"), text(26, "root"), text(0x8c, "root"), integer(1)))
	}
	c := s.any()
	c.subject = sequence(s.repeat(0, 2, func() []byte {
		return attribute(s.word("2.5.4.3|2.5.4.3|2.5.4.10|0.9.2342.19200300.100.1.25"), value())
	}))
	if s.oneIn(6) {
		// The same issuer in another encoding, or in upper case.
		s.leaf().issuerName = sequence(attribute("2.5.4.3", pick(s.random, text(19, "certificate 1"), text(12, "CERTIFICATE 1"))))
	}
}

func (s *scenario) varyExtensions() {
	uri := text(uriTag, "http://corp.test/a")
	added := pick(s.random,
		extension{id: s.word("1.2.3.4|2.5.29.18|2.16.840.1.113730.1.1|1.3.6.1.4.1.11129.2.4.2|" + hugeIdentifier), value: pick(s.random, null, []byte{1})},
		extension{id: "2.5.29.14", value: pick(s.random, text(4, "id"), text(4, "id"), null)},
		extension{id: "2.5.29.35", value: pick(s.random, sequence(text(0x80, "id")), sequence(), sequence(text(0x80, "other"), text(0x82, "1")), null)},
		extension{id: "2.5.29.31", value: pick(s.random, sequence(sequence(element(0xa0, element(0xa0, uri)))), sequence(), sequence(sequence(element(0xa0, element(0xa1)))), sequence(null))},
		extension{id: "1.3.6.1.5.5.7.1.1", value: pick(s.random, sequence(sequence(oid("1.3.6.1.5.5.7.48.1"), uri)), sequence(), sequence(sequence(uri)))},
		extension{id: basicConstraints, value: sequence(yes)})
	added.critical = s.oneIn(3)
	c := s.any()
	c.extensions = append(slices.Clone(c.extensions), added)
	if s.oneIn(6) {
		s.any().serial = element(2, pick(s.random, []byte{0x80}, []byte{0x7f}, []byte{0, 0x80}, []byte{0, 1}, []byte{}, bytes.Repeat([]byte{1}, 25)))
	}
}

// varyPaths changes which certificates are trusted and presented, and adds second paths.
func (s *scenario) varyPaths() {
	for range 1 + s.IntN(3) {
		original := s.ca()
		twin := *original
		twin.serial = integer(1000 + s.Int64N(1000))
		switch s.IntN(8) {
		case 0:
			s.roots = []*certificate{s.any()}
		case 1:
			s.presented = slices.DeleteFunc(s.presented, func(c *certificate) bool { return c == original && c != s.leaf() })
		case 2:
			// The original is unusable, and a renewed copy may be there.
			*pick(s.random, &original.notAfter, &original.notBefore) = utcTime(pick(s.random, -time.Minute, time.Minute))
		case 3:
			twin.key = ed25519Key(200)
		case 4:
			// Signed by another root too, or by a certificate below it.
			twin.issuer = pick(s.random, newCA("other root", 201), s.any())
			s.roots = append(s.roots, pick(s.random, twin.issuer, newCA("other root", 202)))
		case 5:
			original.set(extendedUsage, false, sequence(oid("1.3.6.1.5.5.7.3.3")))
		case 6:
			// So many CAs of one name that the search gives up, unless key identifiers guide it.
			s.leaf().set("2.5.29.35", false, pick(s.random, nil, sequence(text(0x80, "id"))))
			original.set("2.5.29.14", false, pick(s.random, nil, text(4, "id")))
			for serial := range pick(s.random, 3, 3, 3, 3, 3, 3, 3, 3, 97, 100) {
				decoy := twin
				decoy.key, decoy.serial = ed25519Key(203), integer(int64(serial))
				s.roots = append([]*certificate{&decoy}, s.roots...)
			}
			continue
		default:
			s.roots = s.roots[:min(len(s.roots), s.IntN(3))]
			twin.set(altNames, false, pick(s.random, nil, sequence(text(dnsTag, "twin.test"))))
			original.issuer = &twin
		}
		if list := pick(s.random, &s.presented, &s.presented, &s.roots, nil); list != nil {
			*list = append(*list, &twin)
		}
	}
	rest := s.presented[1:]
	s.Shuffle(len(rest), func(a, b int) { rest[a], rest[b] = rest[b], rest[a] })
}

// damageExtension changes one byte of an extension before the certificate is signed.
func (s *scenario) damageExtension() {
	pick(s.random, s.varyConstraints, s.varyPolicies, s.varyIssuers, s.varyUsages, s.varyExtensions)()
	c := s.any()
	if len(c.extensions) == 0 {
		return
	}
	c.extensions = slices.Clone(c.extensions)
	damaged := &c.extensions[len(c.extensions)-1]
	damaged.value = bytes.Clone(damaged.value)
	at := &damaged.value[s.IntN(len(damaged.value))]
	*at = pick(s.random, *at+1, *at-1, *at^0x20, *at^0x80, 0, byte(s.IntN(256)))
}
