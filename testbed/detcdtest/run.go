// Package detcdtest runs a test against its own simulated etcd cluster, with injected faults. It needs detcd-sim on
// PATH.
package detcdtest

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// message is a line of `detcd-sim serve --driven`: a request for a run, or the result.
type message struct {
	Run     string
	Env     map[string]string
	Verdict string
	Status  int
	Summary string
	// The index of the run that Summary explains.
	ExplainedRun *int `json:"explained_run"`
}

// AllowInconclusive is an argument of Run that skips an inconclusive test instead of failing it. Only `go test -v` and
// `go test -json` show that.
const AllowInconclusive = "--allow-inconclusive"

// Run calls test with a new cluster for each run that `detcd-sim serve` makes with these arguments, such as
// "--each-call". Without any, there is one run on a healthy cluster.
//
// Each run has its own testing.TB, whose cleanups run when it ends. If a run fails, t fails with the log of the run
// that had the fewest faults, the path of a report, and the command that repeats it.
//
// If the runs are inconclusive, for example because they met no fault, t fails with the reason, because `go test`
// discards all output of a package that passes. See AllowInconclusive.
func Run(t testing.TB, test func(testing.TB, *Cluster), arguments ...string) {
	t.Helper()
	allowsInconclusive := slices.Contains(arguments, AllowInconclusive)
	arguments = slices.DeleteFunc(slices.Clone(arguments), func(it string) bool { return it == AllowInconclusive })
	if len(arguments) == 0 {
		arguments = []string{"healthy"}
	}
	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	arguments = append([]string{"serve", "--driven", "--quiet"}, arguments...)
	directory, _ := os.Getwd()
	arguments = append(arguments, "--", "go", "-C", directory, "test", "-count=1", "-run", pattern)
	server := exec.Command("detcd-sim", arguments...)
	// Reading a variable makes it a part of the key of Go's test cache.
	_, _ = os.Getenv("DETCD_SEEDS"), os.Getenv("DETCD_ONLY")
	var stderr strings.Builder
	server.Stderr = &stderr
	stdin, inErr := server.StdinPipe()
	stdout, outErr := server.StdoutPipe()
	if err := errors.Join(inErr, outErr, server.Start()); err != nil {
		t.Fatal(err)
	}
	// There is at most one request outstanding, and the result.
	messages := make(chan message, 2)
	go func() {
		defer close(messages)
		for decoder := json.NewDecoder(stdout); ; {
			var next message
			if decoder.Decode(&next) != nil {
				return
			}
			messages <- next
		}
	}()

	// The first run may have met a fault, too, so a skip is then only an inconclusive run.
	maySkip := !slices.Contains(arguments, "--deny-inconclusive")
	isSkipped := false
	var kept *trial
	var runs []*trial
	last := <-messages
	for last.Run != "" && !isSkipped {
		run := start(t, test, last.Env)
		select {
		case <-run.done:
			// Only the first run can skip the test. A later skip may be due to a fault.
			if kept == nil && run.Skipped() && maySkip {
				isSkipped = true
				_ = server.Process.Kill()
			}
			status := map[bool]int{true: 1}[run.Failed()]
			_ = json.NewEncoder(stdin).Encode(map[string]any{"status": status, "skipped": run.Skipped(), "output": run.text()})
			last = <-messages
		case last = <-messages:
			run.abandon()
		}
		if kept == nil || run.Failed() {
			kept = run
		}
		runs = append(runs, run)
	}
	if index := last.ExplainedRun; index != nil && *index < len(runs) && runs[*index].Failed() {
		kept = runs[*index]
	}
	_ = stdin.Close()
	err := server.Wait()
	if kept != nil && kept.text() != "" {
		t.Log("\n" + kept.text())
	}
	if isSkipped {
		t.SkipNow()
	}
	conclude(t, kept, last, allowsInconclusive, stderr.String(), err)
}

func conclude(t testing.TB, kept *trial, result message, allowsInconclusive bool, stderr string, err error) {
	t.Helper()
	switch {
	case result.Verdict == "":
		t.Fatalf("detcd-sim: %v\n%s", err, stderr)
	case result.Status != 0 || kept != nil && kept.Failed():
		t.Fatal(result.Summary)
	case result.Verdict == "inconclusive" && allowsInconclusive:
		t.Skip(result.Summary)
	case result.Verdict == "inconclusive":
		t.Fatalf("%s\nto skip such a test instead, pass detcdtest.AllowInconclusive to Run", result.Summary)
	default:
		t.Log(result.Summary)
	}
}
