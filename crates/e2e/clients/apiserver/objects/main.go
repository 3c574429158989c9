// Command objects is Kubernetes' own view of stored objects. It is the source of our decoder's table, its oracle, and
// the baseline of its benchmark.
//
//	objects table                      prints the table of all types
//	objects samples ROUNDS SEED [KIND] prints random objects of every kind, each stored and as JSON
//	objects check-yaml                 reads lines with YAML and JSON, and fails if they differ
//	objects fill ENDPOINT COUNT        writes objects like those of a real cluster
//	objects print ENDPOINT PREFIX      prints stored objects as YAML, in pages like kubectl's
//	objects list ENDPOINT PREFIX       only reads those pages
package main

import (
	"bufio"
	"log"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"

	admission "k8s.io/api/admission/v1"
	admissionbeta "k8s.io/api/admission/v1beta1"
	discovery "k8s.io/api/apidiscovery/v2"
	imagepolicy "k8s.io/api/imagepolicy/v1alpha1"
	extensions "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	extensionsbeta "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1beta1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes/scheme"
	registration "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1"
	registrationbeta "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1beta1"
)

var out = bufio.NewWriterSize(os.Stdout, 1<<20)

func main() {
	// The scheme of client-go has the groups that a client can reach.
	others := runtime.NewSchemeBuilder(
		admission.AddToScheme, admissionbeta.AddToScheme, discovery.AddToScheme,
		imagepolicy.AddToScheme, extensions.AddToScheme, extensionsbeta.AddToScheme,
		registration.AddToScheme, registrationbeta.AddToScheme,
	)
	check(others.AddToScheme(scheme.Scheme))
	switch arguments := os.Args[1:]; arguments[0] {
	case "table":
		printTable()
	case "samples":
		printSamples(must(strconv.Atoi(arguments[1])), must(strconv.Atoi(arguments[2])), arguments[3:])
	case "check-yaml":
		checkYAML()
	case "fill":
		fill(arguments[1], must(strconv.Atoi(arguments[2])))
	case "print", "list":
		list(arguments[1], arguments[2], arguments[0] == "print")
	default:
		log.Fatalf("unknown command %q", arguments[0])
	}
	check(out.Flush())
}

type kind struct {
	schema.GroupVersionKind
	goType reflect.Type
}

// allKinds leaves out the options of requests, which every group borrows from apimachinery.
func allKinds() (kinds []kind) {
	for name, goType := range scheme.Scheme.AllKnownTypes() {
		if !strings.HasPrefix(goType.PkgPath(), "k8s.io/apimachinery/") {
			kinds = append(kinds, kind{name, goType})
		}
	}
	slices.SortFunc(kinds, func(a, b kind) int { return strings.Compare(a.String(), b.String()) })
	return kinds
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
