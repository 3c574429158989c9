package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"io"
	"log"
	"os"
	"reflect"
	"slices"
	"time"

	authorization "k8s.io/api/authorization/v1"
	schedulingalpha "k8s.io/api/scheduling/v1alpha3"
	schedulingbeta "k8s.io/api/scheduling/v1beta1"
	extensions "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	extensionsbeta "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1beta1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/cbor"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/client-go/kubernetes/scheme"
	"sigs.k8s.io/randfill"
	"sigs.k8s.io/yaml"
)

// sampleRevision is the revision at which the test pretends that each sample was stored.
const sampleRevision = "77"

// Strings that YAML could take for something else.
var awkward = []string{
	"", "yes", "No", "on", "y", "null", "~", "true", "010", "08", "0x1f", "0o7", "0b1", "1e3", "1_000", "-.5", "+1", ".inf",
	"12:30", "2027-01-02", "2027-01-02T03:04:05Z", "=", "<<", "- a", "a: b", "a #b", "a:", "*", "? a", "---", "'a'", `"a\`,
	" a", "a ", "a\n", "\na", " a\nb\n\n", "a \nb", "\n", "a\tb", "a\r\nb", "\x1b[2J", "\u0085\u2028\ufeff", "{a}", "%a",
}

var documents = []string{`{}`, `{"f:spec":{".":{},"k:{\"a\":1}":{}}}`, `{"a":[1,-2.5,0.1234567890123456,null,true,"010",[],[[1]]]}`}

type sample struct {
	Stored []byte          `json:"stored"`
	JSON   json.RawMessage `json:"json"`
}

func printSamples(rounds, seed int, only []string) {
	codecs := []runtime.Serializer{protobuf.NewSerializer(scheme.Scheme, scheme.Scheme), cbor.NewSerializer(scheme.Scheme, scheme.Scheme)}
	lines := json.NewEncoder(out)
	for _, kind := range allKinds() {
		if len(only) > 0 && !slices.Contains(only, kind.GroupVersion().String()+"/"+kind.Kind) {
			continue
		}
		for round := range rounds {
			object := reflect.New(kind.goType).Interface().(runtime.Object)
			// The first round fills every field, and the others leave ever more of them empty.
			newFiller(int64(seed+round), float64(round)/float64(rounds)).Fill(object)
			object.GetObjectKind().SetGroupVersionKind(kind.GroupVersionKind)
			check(lines.Encode(sample{must(json.Marshal(object)), withRevision(object.DeepCopyObject())}))
			for _, codec := range codecs {
				stored := must(runtime.Encode(codec, object))
				check(lines.Encode(sample{stored, withRevision(must(runtime.Decode(codec, stored)))}))
			}
		}
	}
}

func withRevision(object runtime.Object) []byte {
	if accessor, err := meta.CommonAccessor(object); err == nil {
		accessor.SetResourceVersion(sampleRevision)
	}
	return must(json.Marshal(object))
}

func newFiller(seed int64, nilChance float64) *randfill.Filler {
	document := func(c randfill.Continue) []byte { return []byte(documents[c.Intn(len(documents))]) }
	// Schemas, decisions and templates nest without end.
	depth := 0
	nested := func(value any, c randfill.Continue) {
		if depth++; depth < 3 {
			c.FillNoCustom(value)
		}
		depth--
	}
	return randfill.NewWithSeed(seed).NilChance(nilChance).NumElements(1, 2).Funcs(
		func(text *string, c randfill.Continue) {
			if *text = c.String(8); c.Bool() {
				*text = awkward[c.Intn(len(awkward))]
			}
		},
		func(*metav1.TypeMeta, randfill.Continue) {},
		func(it *metav1.Duration, c randfill.Continue) {
			it.Duration = time.Duration(int64(c.Uint64()) >> c.Intn(64))
		},
		func(it *resource.Quantity, c randfill.Continue) {
			*it = *resource.NewMilliQuantity(c.Int63n(1<<40), resource.DecimalSI)
		},
		func(it *metav1.FieldsV1, c randfill.Continue) { check(it.UnmarshalJSON(document(c))) },
		func(it *runtime.RawExtension, c randfill.Continue) { it.Raw = document(c) },
		func(it *extensions.JSON, c randfill.Continue) { it.Raw = document(c) },
		func(it *extensionsbeta.JSON, c randfill.Continue) { it.Raw = document(c) },
		func(it *extensions.JSONSchemaProps, c randfill.Continue) { nested(it, c) },
		func(it *extensionsbeta.JSONSchemaProps, c randfill.Continue) { nested(it, c) },
		func(it *authorization.ConditionsAwareDecision, c randfill.Continue) { nested(it, c) },
		func(it *schedulingalpha.CompositePodGroupTemplate, c randfill.Continue) { nested(it, c) },
		func(it *schedulingbeta.CompositePodGroupTemplate, c randfill.Continue) { nested(it, c) },
	)
}

// checkYAML reads our YAML with the library that kubectl uses.
func checkYAML() {
	lines := json.NewDecoder(bufio.NewReader(os.Stdin))
	for {
		var line struct {
			YAML string
			JSON json.RawMessage
		}
		err := lines.Decode(&line)
		if err == io.EOF {
			return
		}
		check(err)
		read, err := yaml.YAMLToJSONStrict([]byte(line.YAML))
		if err != nil || !reflect.DeepEqual(parse(read), parse(line.JSON)) {
			log.Fatalf("%v: this YAML\n%s\nwas read as\n%s\nand not as\n%s", err, line.YAML, read, line.JSON)
		}
	}
}

// parse keeps all digits of large integers.
func parse(text []byte) (value any) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	check(decoder.Decode(&value))
	return value
}
