package sim_test

import (
	"os"
	"testing"

	"github.com/millrace-mq/millrace/internal/sim"
	"github.com/millrace-mq/millrace/internal/sim/workload"
)

var suite = sim.Suite{Workloads: workload.Native(), Seeds: 3, Command: "make sim"}

func TestMain(m *testing.M) {
	suite.RegisterFlags()
	os.Exit(m.Run())
}

func TestSimulation(t *testing.T) {
	suite.Run(t)
}
