package failure

// Timeout marks a test that failed only because a reply or the end of some work did not come in time. It is the type of
// a scenario's failure in JUnit XML, and the name of a spec's entry in Ginkgo's report.
const Timeout = "timeout"
