package detcdtest

import (
	"context"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// outcome calls Run with a testing.TB whose failure does not fail t.
func outcome(t *testing.T, test func(testing.TB, *Cluster), arguments ...string) *trial {
	outer := &trial{TB: t, ctx: context.Background()}
	outer.call(func() { Run(outer, test, append(arguments, "--out", t.TempDir())...) })
	return outer
}

func retry(cluster *Cluster, path string) string {
	for {
		response, err := http.Post(cluster.Endpoints[0]+"/v3/kv/"+path, "", strings.NewReader(`{"key":"aw=="}`))
		if err != nil {
			continue
		}
		body, _ := io.ReadAll(response.Body)
		response.Body.Close()
		if response.StatusCode == http.StatusOK {
			return string(body)
		}
	}
}

func TestABlindRetryFailsWithAReportAndACommandThatRepeatsIt(t *testing.T) {
	runs, cleanups := 0, 0
	test := func(t testing.TB, cluster *Cluster) {
		runs++
		t.Cleanup(func() { cleanups++ })
		retry(cluster, "put")
		if !strings.Contains(retry(cluster, "range"), `"version":"1"`) {
			t.Fatal("written twice")
		}
	}
	result := outcome(t, test, "--each-call")
	expected := `(?s)run_test.go:\d+: written twice.*its reply was lost.*DETCD_ONLY=lost-reply@put:1 go -C .*report: (\S+)`
	found := regexp.MustCompile(expected).FindStringSubmatch(result.text())
	if !result.Failed() || found == nil || cleanups != runs {
		t.Fatal(runs, cleanups, result.text())
	}
	if report, err := os.ReadFile(found[1]); !strings.Contains(string(report), "written twice") {
		t.Error("the report lacks the log", err)
	}
	t.Setenv("DETCD_ONLY", "none")
	Run(t, test, "--each-call")
}

func TestFaultsAreInjectedOnDemand(t *testing.T) {
	Run(t, func(t testing.TB, cluster *Cluster) {
		cluster.Inject(Fault{Kind: "lost-request"})
		cluster.Inject(Fault{Kind: "lost-request"})
		retry(cluster, "range")
		members := cluster.Inject(Fault{Kind: "crash", Place: "m2", Duration: "1m"})
		if status := cluster.Status(); !slices.Equal(members, []string{"m2"}) || status.Faults[0].Member != "m2" {
			t.Fatal(members, status)
		}
		cluster.Heal()
		if status := cluster.Status(); !status.Members[1].Ready || status.Leader == "" {
			t.Fatal(status)
		}
	})
}

func TestAnInconclusiveTestThatIsAllowedIsSkipped(t *testing.T) {
	if result := outcome(t, func(testing.TB, *Cluster) {}, "clients", AllowInconclusive); !result.Skipped() {
		t.Fatal(result.text())
	}
}

func TestATestCanWaitForTheSteps(t *testing.T) {
	scenario := filepath.Join(t.TempDir(), "x.toml")
	if err := os.WriteFile(scenario, []byte("name = 'x'\nnodes = 1\nsteps = ['sleep 200ms', 'del k']"), 0o600); err != nil {
		t.Fatal(err)
	}
	Run(t, func(t testing.TB, cluster *Cluster) {
		retry(cluster, "put")
		for cluster.Status().StepsLeft > 0 {
			time.Sleep(10 * time.Millisecond)
		}
		if found := retry(cluster, "range"); strings.Contains(found, "kvs") {
			t.Fatal(found)
		}
	}, scenario)
}

func TestSetupGetsNoFaults(t *testing.T) {
	Run(t, func(t testing.TB, cluster *Cluster) {
		retry(cluster, "put")
		cluster.Begin()
		if !strings.Contains(retry(cluster, "range"), `"version":"1"`) {
			t.Fatal("written twice")
		}
	}, "--each-call", "--deny-inconclusive")
}

func TestAVariableLastsForOneRun(t *testing.T) {
	Run(t, func(t testing.TB, cluster *Cluster) {
		if os.Getenv("SET_BY_A_RUN") != "" {
			t.Fatal("left over")
		}
		t.Setenv("SET_BY_A_RUN", "yes")
		retry(cluster, "range")
	}, "--each-call", "--deny-inconclusive")
}

func TestEachWayOfEndingIsReported(t *testing.T) {
	idle, runs := func(testing.TB, *Cluster) {}, 0
	for _, it := range []struct {
		arguments, expected string
		fails               bool
		test                func(testing.TB, *Cluster)
	}{
		{"clients", "inconclusive: the program made no call", true, idle},
		{"clients --allow-inconclusive", "inconclusive: the program made no call", false, idle},
		{"clients --allow-inconclusive --deny-inconclusive", "inconclusive", true, idle},
		{"--no-such-flag", "--no-such-flag", true, idle},
		{"healthy --timeout 1s", "the command hangs", true, func(t testing.TB, _ *Cluster) { <-t.Context().Done() }},
		{"healthy", "panic: boom", true, func(testing.TB, *Cluster) { panic("boom") }},
		{"healthy", "`crash`", true, func(_ testing.TB, cluster *Cluster) { cluster.Inject(Fault{Kind: "crsh"}) }},
		{"--each-call", "inconclusive: the test has skipped itself (runs: 2,", true, func(t testing.TB, cluster *Cluster) {
			retry(cluster, "range")
			if runs++; runs > 1 {
				t.Skip()
			}
		}},
		{"--each-call", "not today", false, func(t testing.TB, _ *Cluster) { t.Skip("not today") }},
		{"healthy --deny-inconclusive", "skipped itself", true, func(t testing.TB, _ *Cluster) { t.Skip() }},
	} {
		result := outcome(t, it.test, strings.Fields(it.arguments)...)
		if result.Failed() != it.fails || !strings.Contains(result.text(), it.expected) {
			t.Errorf("%s: failed: %v\n%s", it.arguments, result.Failed(), result.text())
		}
	}
}
