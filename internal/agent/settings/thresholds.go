package settings

// ThresholdsVariable is the environment variable that passes a scenario's config.Thresholds to a real agent, as JSON.
// Thresholds are not settings: an agent reads the variable only with --faults.
const ThresholdsVariable = "TOWTANK_THRESHOLDS"
