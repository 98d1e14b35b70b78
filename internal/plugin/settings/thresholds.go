package settings

// ThresholdsVariable passes a scenario's config.Thresholds to a real agent, as JSON. They are not settings: an agent
// reads this environment variable only with --faults.
const ThresholdsVariable = "TOWTANK_THRESHOLDS"
