// Ranks search results. Sphinx's own weights, plus a bonus for tasks and for each word of the query in the title.
// Pages for contributors come last.
var Scorer = {
  objNameMatch: 11, objPartialMatch: 6, objPrio: {}, objPrioDefault: 0,
  title: 15, partialTitle: 7, term: 5, partialTerm: 2,
  score: ([page, title, _anchor, _summary, score]) => {
    const words = new URLSearchParams(location.search).get("q").toLowerCase().split(/\s+/);
    const inTitle = words.filter((word) => word.length > 2 && title.toLowerCase().includes(word)).length;
    if (page.startsWith("contributing/")) return score / 100;
    return score + 10 * inTitle + (page.startsWith("tasks/") ? 8 : 0);
  },
};
