package detcdtest

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

// trial is the testing.TB of one run. It keeps failures and the log to itself, so that a test can be rerun.
type trial struct {
	testing.TB
	done            chan struct{}
	ctx             context.Context
	cancel          context.CancelFunc
	failed, skipped atomic.Bool
	helpers         sync.Map

	mutex    sync.Mutex
	log      strings.Builder
	cleanups []func()
}

func start(parent testing.TB, test func(testing.TB, *Cluster), env map[string]string) *trial {
	t := &trial{TB: parent, done: make(chan struct{})}
	t.ctx, t.cancel = context.WithCancel(parent.Context())
	cluster := newCluster(t, env)
	go func() {
		defer close(t.done)
		t.call(func() { test(t, cluster) })
		t.cancel()
		// Cleanups get no faults. If the cluster has gone, the result says why.
		_ = cluster.try(http.MethodPost, "/heal", nil, &Status{})
		for cleanup := t.nextCleanup(); cleanup != nil; cleanup = t.nextCleanup() {
			t.call(cleanup)
		}
	}()
	return t
}

// call runs f on a goroutine that FailNow may end.
func (t *trial) call(f func()) {
	var group sync.WaitGroup
	group.Go(func() {
		defer func() {
			if value := recover(); value != nil {
				t.Fail()
				fmt.Fprintf(t, "%s\npanic: %v\n", debug.Stack(), value)
			}
		}()
		f()
	})
	group.Wait()
}

// abandon gives up a run whose cluster has gone. A goroutine cannot be stopped, so it only cancels the context.
func (t *trial) abandon() {
	t.Fail()
	t.cancel()
}

func (t *trial) nextCleanup() (cleanup func()) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if last := len(t.cleanups) - 1; last >= 0 {
		cleanup, t.cleanups = t.cleanups[last], t.cleanups[:last]
	}
	return cleanup
}

func (t *trial) Cleanup(cleanup func()) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.cleanups = append(t.cleanups, cleanup)
}

// Setenv and Chdir last for one run. The parent's would last for all.
func (t *trial) Setenv(key, value string) {
	if former, exists := os.LookupEnv(key); exists {
		t.Cleanup(func() { _ = os.Setenv(key, former) })
	} else {
		t.Cleanup(func() { _ = os.Unsetenv(key) })
	}
	t.TB.Setenv(key, value)
}

func (t *trial) Chdir(directory string) {
	if former, err := os.Getwd(); err == nil {
		t.Cleanup(func() { t.TB.Chdir(former) })
	}
	t.TB.Chdir(directory)
}

func (t *trial) text() string {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return strings.TrimSpace(t.log.String())
}

func (t *trial) Write(bytes []byte) (int, error) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return t.log.Write(bytes)
}

// callers starts at the caller of the function that has called it.
func callers() *runtime.Frames {
	counters := make([]uintptr, 50)
	return runtime.CallersFrames(counters[:runtime.Callers(3, counters)])
}

func (t *trial) Helper() {
	frame, _ := callers().Next()
	t.helpers.Store(frame.Function, true)
}

// print logs a line with the position of the first caller that is not a helper.
func (t *trial) print(text string) {
	for frames := callers(); ; {
		frame, more := frames.Next()
		_, isHelper := t.helpers.Load(frame.Function)
		if !more || !isHelper && !strings.Contains(frame.Function, "detcdtest.(*trial)") {
			fmt.Fprintf(t, "%s:%d: %s\n", filepath.Base(frame.File), frame.Line, strings.TrimSuffix(text, "\n"))
			return
		}
	}
}

func (t *trial) Context() context.Context          { return t.ctx }
func (t *trial) Output() io.Writer                 { return t }
func (t *trial) Fail()                             { t.failed.Store(true) }
func (t *trial) Failed() bool                      { return t.failed.Load() }
func (t *trial) FailNow()                          { t.Fail(); runtime.Goexit() }
func (t *trial) Skipped() bool                     { return t.skipped.Load() && !t.Failed() }
func (t *trial) SkipNow()                          { t.skipped.Store(true); runtime.Goexit() }
func (t *trial) Log(args ...any)                   { t.print(fmt.Sprintln(args...)) }
func (t *trial) Logf(format string, args ...any)   { t.print(fmt.Sprintf(format, args...)) }
func (t *trial) Error(args ...any)                 { t.Log(args...); t.Fail() }
func (t *trial) Errorf(format string, args ...any) { t.Logf(format, args...); t.Fail() }
func (t *trial) Fatal(args ...any)                 { t.Log(args...); t.FailNow() }
func (t *trial) Fatalf(format string, args ...any) { t.Logf(format, args...); t.FailNow() }
func (t *trial) Skip(args ...any)                  { t.Log(args...); t.SkipNow() }
func (t *trial) Skipf(format string, args ...any)  { t.Logf(format, args...); t.SkipNow() }
