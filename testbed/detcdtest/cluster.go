package detcdtest

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/http"
	"strings"
	"testing"
)

// Cluster is the cluster of one run. Its methods fail the test if the cluster refuses them.
type Cluster struct {
	// Endpoints has the members' client URLs.
	Endpoints []string
	// Env has the variables that `detcd-sim serve` gives a command, such as DETCD_SEED and DETCD_CACERT.
	Env map[string]string
	t   testing.TB
}

// Fault has the fields of a fault in a scenario. Only Kind is required.
type Fault struct {
	Kind  string `json:"kind"`
	Place string `json:"place,omitempty"`
	// To is the other side of a partition.
	To string `json:"to,omitempty"`
	// Duration is a time such as "500ms". By default, the fault lasts until Heal.
	Duration string `json:"duration_ms,omitempty"`
	Strength int    `json:"strength,omitempty"`
	// Latency is the time that "slow-disk" adds to each fsync, such as "50ms".
	Latency string `json:"latency,omitempty"`
}

// Status is the state of a cluster.
type Status struct {
	// Leader is a member's name, or empty.
	Leader  string
	Members []struct {
		Name, Endpoint string
		Ready          bool
	}
	// Faults has the active faults.
	Faults []struct{ Kind, Member string }
	// StepsLeft is the number of the scenario's steps that have not ended.
	StepsLeft int `json:"steps_left"`
}

// Inject starts a fault, and returns the names of the affected members.
func (c *Cluster) Inject(fault Fault) []string {
	c.t.Helper()
	var response struct{ Members []string }
	c.call(http.MethodPost, "/fault", fault, &response)
	return response.Members
}

// Heal ends all faults, cancels those to come, and waits until all members are ready.
func (c *Cluster) Heal() {
	c.t.Helper()
	c.call(http.MethodPost, "/heal", nil, &Status{})
}

// Begin marks the end of the test's setup: --each-call injects no faults into earlier calls.
func (c *Cluster) Begin() {
	c.t.Helper()
	c.call(http.MethodPost, "/begin", nil, &Status{})
}

// Status returns the members and the active faults.
func (c *Cluster) Status() (status Status) {
	c.t.Helper()
	c.call(http.MethodGet, "/status", nil, &status)
	return status
}

func newCluster(t testing.TB, env map[string]string) *Cluster {
	return &Cluster{Endpoints: strings.Split(env["ETCD_ENDPOINTS"], ","), Env: env, t: t}
}

func (c *Cluster) call(method, path string, body, result any) {
	c.t.Helper()
	if err := c.try(method, path, body, result); err != nil {
		c.t.Fatal(err)
	}
}

func (c *Cluster) try(method, path string, body, result any) error {
	encoded, err := json.Marshal(body)
	if err != nil {
		return err
	}
	request, err := http.NewRequest(method, c.Env["DETCD_CONTROL"]+path, bytes.NewReader(encoded))
	if err != nil {
		return err
	}
	request.Close = true
	response, err := new(http.Transport).RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode == http.StatusOK {
		return json.NewDecoder(response.Body).Decode(result)
	}
	var refusal struct{ Error string }
	err = json.NewDecoder(response.Body).Decode(&refusal)
	return errors.Join(errors.New(refusal.Error), err)
}
