import { useReactFlow, useViewportStore } from "@xyflow/react";
import { useEffect, useEffectEvent, useRef } from "react";
import { type Box, type Layout, MIN_READABLE_ZOOM, scaleToFit } from "./layout";

const MARGIN = 24;

/** Return the offset that centers content that fits, and otherwise brings `focus` near the center. */
function offset(canvas: number, content: number, focus: number): number {
  if (content <= canvas - 2 * MARGIN) return (canvas - content) / 2;
  return Math.min(MARGIN, Math.max(canvas - MARGIN - content, canvas / 2 - focus));
}

/** Keep the graph in view until the user moves it. A graph that is too large to read opens at `focus`. */
export function useCamera(layout: Layout, focus: Box | undefined) {
  const flow = useReactFlow();
  const width = useViewportStore((state) => state.width);
  const height = useViewportStore((state) => state.height);
  const isManual = useRef(false);
  const takeControl = () => void (isManual.current = true);

  function show(box: Box | undefined, zoom: number) {
    const x = offset(width, layout.width * zoom, box ? (box.x + box.width / 2) * zoom : 0);
    const y = offset(height, layout.height * zoom, box ? (box.y + box.height / 2) * zoom : 0);
    void flow.setViewport({ x, y, zoom });
  }
  const fittingZoom = scaleToFit(layout, { width: width - 2 * MARGIN, height: height - 2 * MARGIN });
  const reframe = useEffectEvent(() => show(focus, Math.max(MIN_READABLE_ZOOM, fittingZoom)));
  useEffect(() => {
    if (!isManual.current && flow.viewportInitialized && width && height && layout) reframe();
  }, [layout, width, height, flow.viewportInitialized]);

  return {
    takeControl,
    reveal: (box: Box) => show(box, flow.getZoom()),
    fit() {
      isManual.current = fittingZoom < MIN_READABLE_ZOOM;
      show(undefined, fittingZoom);
    },
    zoomBy(factor: number) {
      takeControl();
      void flow.zoomTo(flow.getZoom() * factor);
    },
  };
}
